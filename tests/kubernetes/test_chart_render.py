"""Checks the Helm chart without a cluster. Requires only helm: with `--noconftest`, pytest does not ask for a binary."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from guides import first_match
from isolated_machine import REPOSITORY, require_programs
from release import CHART

MONITORING = "monitoring.podMonitor=true,monitoring.alerts=true,monitoring.dashboard=true,monitoring.labels.release=ours"
BACKUP = "backup.url=s3://b/f,backup.secret=s,backup.autoRestore=true,backup.encrypt=true,backup.env.AWS_REGION=r"
SECURED = "tls.clients=true,auth.secret=root"
CERT_MANAGER = "tls.source=cert-manager,tls.clients=true"
LISTEN = "--listen-client-urls=http://0.0.0.0:2379"
OWN_CERTIFICATES = "tls.clients=true,tls.serverSecret=s,tls.clientSecret=c"
POLICY_API = "--api-versions=admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy"
VALUES_GENERATOR = "tests/kubernetes/helm_values.py"

VALID_VALUES = {
    "default": "size=3",
    "single_member": "size=1,networkPolicy.enabled=false",
    "witness": f"witness=true,tls.clients=true,spread=required,{MONITORING}",
    "customized": "monitoring.serviceMonitor=true,nodeSelector.a=b,podLabels.c=d,storage.className=e,image.pullSecrets={f},extraArgs={--g}",
    "s3_backup": f"{BACKUP},backup.serviceAccountAnnotations.a=b,podAnnotations.c=d",
    "volume_backup": "backup.url=f,backup.claim=c",
    "gcs_backup": "backup.url=gs://b",
    "password_only": "auth.secret=r,tls.clients=true,tls.clientCertificates=false,setup.env.A=b",
    "replica": "migration.from=http://etcd:2379",
    "secured_replica": f"migration.from=https://etcd:2379,migration.passwordSecret=p,{OWN_CERTIFICATES}",
}
# Each value is a pattern for the expected error.
INVALID_VALUES = {
    "size=0": "invalid cluster size 0; set size to 1, or to 3 or more",
    "size=2": "a two-member cluster loses quorum if either member fails; set size to 3, and add witness=true",
    "size=5,witness=true": "witness=true requires a three-member cluster",
    "recover=quorate-0 1f 9@2": "run `kubectl exec -it quorate-0 -- quorate recover`",
    "fullnameOverride=a.b": r'invalid StatefulSet name "a\.b".*change the release name or fullnameOverride',
    "witness=true,service.type=NodePort": "no client Service for a cluster with a witness",
    "history=week": "schema.*history",
    "image.digest=latest": "schema.*digest",
    "size=three": "schema.*size",
    "replicas=5": "schema.*replicas",
    "tls.source=none": "schema.*source",
    "backup.autoRestore=true": r"backup\.url is required",
    "backup.url=/mnt/backups": r"backup\.claim to back up to a volume",
    "backup.url=https://host/b": r"backup\.env\.AWS_ENDPOINT_URL for a custom S3 endpoint",
    "backup.url=s3://b/f,backup.claim=c": "a relative directory path on that volume",
    "backup.url=s3://b/f,backup.encrypt=true": r"a Secret that contains backup\.key",
    "backup.url=s3://b/f,backup.retention=7days": "schema.*retention",
    "tls.serverSecret=s": r"set tls\.clients=true",
    "tls.clients=true,tls.serverSecret=s": "must be set together",
    "migration.from=etcd": "expected a URL such as",
    r"migration.from=http://a:1\,https://b:1": "with the same scheme",
    "migration.from=http://root:sesame@etcd:2379": "must not contain credentials",
    "migration.from=https://etcd:2379,tls.clients=true": "needs certificates from etcd's CA",
    "migration.from=http://etcd:2379,tls.clients=true": "etcd's clients do not use TLS",
    "migration.from=http://etcd:2379,auth.secret=root": "users are replicated from etcd",
    "migration.from=http://etcd:2379,migration.statefulSet=etcd": 'cannot find StatefulSet "etcd"',
    "migration.statefulSet=etcd,migration.protectProxy=true": "requires ValidatingAdmissionPolicy",
    "migration.protectProxy=yes": "schema.*protectProxy",
}


@pytest.fixture(autouse=True)
def offline_helm(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Keeps Helm away from the user's clusters and settings."""
    require_programs("helm")
    monkeypatch.chdir(REPOSITORY)
    monkeypatch.setenv("KUBECONFIG", "/dev/null")
    for name in ("HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME"):
        monkeypatch.setenv(name, str(tmp_path))


def output(*command: str | Path, exit_code: int = 0) -> str:
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert done.returncode == exit_code, done.stdout
    return done.stdout


def render(values: str, *flags: str | Path, exit_code: int = 0) -> str:
    return output("helm", "template", "quorate", CHART, "--set", values, *flags, exit_code=exit_code)


def template(name: str, values: str, *flags: str) -> str:
    return render(f"tls.source=existing,{values}", "--show-only", f"templates/{name}.yaml", *flags)


def find_all(pattern: str, text: str) -> list[str]:
    return re.findall(pattern, text, re.MULTILINE)


def read(path: str) -> str:
    return (REPOSITORY / path).read_text(encoding="utf-8")


def monitored_metrics() -> list[str]:
    queries = read(f"{CHART}/panels.yaml") + read(f"{CHART}/templates/alerts.yaml")
    return sorted(set(find_all(r"([a-z]+_[a-z_]+)\{", queries)))


def test_causes_left_out_of_the_general_alert_exist_and_have_their_own() -> None:
    alerts = read(f"{CHART}/templates/alerts.yaml")
    dedicated = set(find_all(r'cause="([a-z_]+)"', alerts))
    assert dedicated == set(find_all(r'cause!~"([a-z_|]+)"', alerts)[0].split("|"))
    assert dedicated <= set(find_all(r' = "([a-z_]+)",', read("crates/node/src/health/finding.rs")))


@pytest.mark.parametrize("name", VALID_VALUES)
def test_valid_values_pass_lint(name: str) -> None:
    assert " 0 chart(s) failed" in output("helm", "lint", "--strict", CHART, "--set", VALID_VALUES[name])


@pytest.mark.parametrize("values", INVALID_VALUES)
def test_invalid_values_are_rejected(values: str) -> None:
    assert re.match(f"Error: .*{INVALID_VALUES[values]}", render(values, exit_code=1), re.DOTALL)


def test_missing_cert_manager_is_reported() -> None:
    error = render("tls.source=cert-manager", "--api-versions", "apps/v1/StatefulSet", exit_code=1)
    assert re.match("Error: .*cert-manager is not installed", error, re.DOTALL)


def test_backup_url_with_password_is_rejected_without_printing_it() -> None:
    error = render("backup.url=s3://id:sesame@b/f", exit_code=1)
    assert error.count("secret for credentials") == 1
    assert "sesame" not in error


def test_size_restarts_no_pod() -> None:
    before = template("statefulset", "size=3")
    after = template("statefulset", "size=5")
    assert re.sub("replicas:.*", "", after) == re.sub("replicas:.*", "", before)


def test_pods_use_annotated_service_account() -> None:
    manifests = render("backup.url=s3://b/f,backup.serviceAccountAnnotations.role=a")
    assert re.search("kind: ServiceAccount.*name: quorate.*role: a.*serviceAccountName: quorate", manifests, re.DOTALL)


def test_changed_service_account_annotation_restarts_pods() -> None:
    both = "".join(render(f"backup.url=s3://b/f,backup.serviceAccountAnnotations.role={role}") for role in "ab")
    assert len(set(find_all("^.*pod-checksum.*", both))) == 2


def test_empty_client_list_admits_no_client() -> None:
    policy = template("network-policy", "size=3", "--set-json", "networkPolicy.clients=[]")
    assert policy.count("port: 2379") == 1


def test_cert_manager_replaces_generated_secrets() -> None:
    assert set(find_all("^kind: (.*)", render(CERT_MANAGER))) == {
        "Certificate", "ConfigMap", "Issuer", "Job", "NetworkPolicy", "PodDisruptionBudget",
        "Role", "RoleBinding", "Service", "ServiceAccount", "StatefulSet",
    }


def test_cert_manager_issues_every_mounted_secret() -> None:
    manifests = render(CERT_MANAGER, "--api-versions", "cert-manager.io/v1,apps/v1/StatefulSet")
    mounted = set(find_all(r"\{secretName: (.*-tls),", manifests))
    assert sorted(find_all("^  secretName: (.*-tls)$", manifests)) == sorted(mounted)


@pytest.mark.parametrize("source", ["helm", "cert-manager"])
def test_only_peer_certificate_is_generated_with_own_secrets(source: str) -> None:
    manifests = render(f"tls.source={source},{OWN_CERTIFICATES}")
    assert set(find_all(r"\{secretName: (.*?),", manifests)) == {"quorate-peer-tls", "s", "c"}
    assert not find_all("quorate-(?:server|client)-", manifests)


def render_proxy_patch(directory: Path, container: dict[str, object], exit_code: int = 0) -> str:
    """Passes the StatefulSet to the template directly, because `lookup` needs a cluster."""
    pod = {"containers": [{"name": "other"}, {"volumeMounts": [{"name": "data"}], **container}]}
    spec = {"serviceName": "etcd", "template": {"spec": pod}, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
    chart = shutil.copytree(CHART, directory / "chart")
    (chart / "etcd.json").write_text(json.dumps({"metadata": {"generation": 1}, "spec": spec}))
    (chart / "templates/patch.yaml").write_text('patch: {{ include "quorate.proxyPatch" (list . (.Files.Get "etcd.json" | fromJson)) }}')
    return output("helm", "template", chart, "--show-only", "templates/patch.yaml", exit_code=exit_code).split("\npatch: ")[-1]


@pytest.mark.parametrize(
    "words",
    [
        ["etcd", "--listen-client-urls={}"],
        ["etcd", "--listen-client-urls", "{}"],
        ["sh", "-c", 'etcd --listen-client-urls "{0}" || etcd --listen-client-urls "{0}" --advertise-client-urls http://$IP:4001'],
    ],
)
@pytest.mark.parametrize("urls", ["http://$IP:4001", "$(SCHEME)://[::]:4001,http://localhost:4001"])
def test_proxy_patch_moves_only_listen_urls(tmp_path: Path, words: list[str], urls: str) -> None:
    patch = render_proxy_patch(tmp_path, {"command": [word.format(urls) for word in words]})
    replaced = {step["path"]: step["value"] for step in json.loads(patch) if step["op"] == "replace"}
    assert replaced == {f"/spec/template/spec/containers/1/command/{len(words) - 1}": words[-1].format("http://127.0.0.1:2389")}
    assert "--listen=0.0.0.0:4001" in patch


@pytest.mark.parametrize(
    ("probe", "removals"),
    [({"httpGet": {"port": "client"}}, 1), ({"grpc": {"port": 2379}}, 1), ({"exec": {}}, 1), ({"httpGet": {"port": 2381}}, 0)],
)
def test_proxy_patch_removes_liveness_probe_of_client_port(tmp_path: Path, probe: object, removals: int) -> None:
    container = {"args": [LISTEN], "ports": [{"name": "client", "containerPort": 2379}], "livenessProbe": probe}
    assert [step["op"] for step in json.loads(render_proxy_patch(tmp_path, container))].count("remove") == removals


@pytest.mark.parametrize(
    ("container", "error"),
    [
        ({}, "found 0 settings"),
        ({"args": [LISTEN, LISTEN]}, "found 2 settings"),
        ({"args": [LISTEN, "--config-file=/etcd.yaml"]}, "it uses config-file"),
        ({"args": [f"{LISTEN},https://a:2379"]}, "cannot take over"),
        ({"args": [f"{LISTEN},http://a:4001"]}, "cannot take over"),
        ({"args": ["--listen-client-urls=$(URLS)"]}, "cannot take over"),
        ({"args": [LISTEN], "volumeMounts": [{"name": "temporary"}]}, "needs persistent storage"),
    ],
)
def test_proxy_patch_rejects_unsupported_etcd(tmp_path: Path, container: dict[str, object], error: str) -> None:
    assert error in render_proxy_patch(tmp_path, container, exit_code=1)


@pytest.mark.parametrize(("resources", "requests"), [({}, 0), ({"requests": {"cpu": 1}}, 1), ({"limits": {"cpu": 1}}, 1)])
def test_proxy_requests_cpu_only_if_etcd_does(tmp_path: Path, resources: object, requests: int) -> None:
    assert render_proxy_patch(tmp_path, {"args": [LISTEN], "resources": resources}).count('"cpu"') == requests


def test_rendering_is_deterministic() -> None:
    first = render(SECURED)
    assert render(SECURED) == first


def test_rendered_chart_has_no_hook_and_no_bootstrap_record() -> None:
    assert not find_all("helm.sh/hook|state: existing", render(SECURED))


def test_changed_image_renames_jobs() -> None:
    both = render("image.tag=a") + render("image.tag=b")
    assert len(set(find_all("^.*name: quorate-(?:tls|setup)-.*", both))) == 4


@pytest.mark.parametrize(("value", "flags"), [("true", 1), ("null", 1), ("false", 0)])
def test_client_certificates_are_required_unless_disabled(value: str, flags: int) -> None:
    assert render(f"tls.clients=true,tls.clientCertificates={value}").count("client-cert-auth") == flags


def test_digest_pins_image() -> None:
    digest = f"sha256:{7:064}"
    assert re.search(f'image: "localhost/quorate/etcd:[^"]*@{digest}"', template("statefulset", f"image.digest={digest}"))


def test_history_accepts_days() -> None:
    assert "--auto-compaction-retention=48h" in template("statefulset", "history=2d")


def test_large_number_in_values_file_stays_an_integer(tmp_path: Path) -> None:
    values = tmp_path / "values.yaml"
    values.write_text("history: 1000000\n")
    assert "--auto-compaction-retention=1000000\n" in render("size=3", "-f", values)


def test_common_labels_apply_to_all_objects_and_pods() -> None:
    manifests = render(f"commonLabels.team=a,{MONITORING},{BACKUP}")
    assert manifests.count(" team: a\n") == len(find_all("^(kind|  template):", manifests))


def test_common_labels_do_not_override_chart_labels() -> None:
    manifests = render(r"commonLabels.app\.kubernetes\.io/name=other")
    assert set(find_all("^ *app.kubernetes.io/name: (.*)", manifests)) == {"quorate"}


def test_custom_anti_affinity_replaces_default() -> None:
    manifests = render("size=3", "--set-json", 'affinity={"podAntiAffinity":{}}')
    assert manifests.count("podAntiAffinity") == 1
    assert "weight: 100" not in manifests


def test_values_of_earlier_release_still_render() -> None:
    newer_keys = ["fullnameOverride", "commonLabels", "extraEnv", "service", "affinity", "image.digest", "auth", "setup"]
    newer_keys += ["migration", "tls.serverSecret", "tls.clientSecret"]
    assert template("statefulset", ",".join(f"{key}=null" for key in newer_keys)) == template("statefulset", "size=3")


@pytest.mark.parametrize("values", ["size=3", "setup=null"], ids=["default", "earlier_release"])
def test_both_jobs_have_cpu_limit(values: str) -> None:
    assert len(find_all(" limits:\n.*cpu: 200m", render(values))) == 2


def test_job_resources_are_configurable() -> None:
    assert render("setup.resources.limits.cpu=750m").count("cpu: 750m") == 2


@pytest.mark.parametrize("key", ["podLabels", "podAnnotations"])
def test_pod_metadata_applies_to_members_and_jobs(key: str) -> None:
    assert render(f"{key}.mesh=join").count(" mesh: join\n") == 3


@pytest.mark.parametrize("key", ["podLabels", "podAnnotations"])
def test_setup_metadata_overrides_only_jobs(key: str) -> None:
    manifests = render(f"{key}.mesh=join,setup.{key}.mesh=skip")
    assert sorted(find_all("^ *mesh: (.*)", manifests)) == ["join", "skip", "skip"]


def test_pod_label_cannot_mark_job_as_member() -> None:
    assert render(r"podLabels.app\.kubernetes\.io/component=member").count("component: setup") == 2


@pytest.mark.parametrize(
    ("values", "ids"),
    [
        pytest.param("{podSecurityContext: {}}", {"fsGroup: 65532", "runAsGroup: 65532", "runAsUser: 65532"}, id="default"),
        pytest.param("{platformAssignsIds: true}", set(), id="assigned_by_platform"),
    ],
)
def test_parent_chart_controls_user_and_group_ids(tmp_path: Path, values: str, ids: set[str]) -> None:
    parent = tmp_path / "parent"
    shutil.copytree(CHART, parent / "charts/quorate")
    (parent / "Chart.yaml").write_text('{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: quorate, version: "*"}]}')
    (parent / "values.yaml").write_text(f"quorate: {values}")
    manifests = output("helm", "template", "parent", parent)
    assert set(find_all("(?:runAs[A-Za-z]+|fsGroup): .*", manifests)) == {"runAsNonRoot: true", *ids}


@pytest.mark.parametrize("setting", ["", ",migration.protectProxy=true", ",migration.protectProxy=null"])
def test_admission_policy_is_the_default_and_named_after_the_namespace(setting: str) -> None:
    manifests = template("migration-policy", f"migration.statefulSet=etcd{setting}", POLICY_API, "--namespace=shop")
    assert find_all("^  (?:name|namespace|policyName): (.*)", manifests) == ["quorate-migration.shop"] * 3


@pytest.mark.parametrize("values", ["size=3", "migration.statefulSet=etcd,migration.protectProxy=false"])
def test_admission_policy_is_omitted_if_disabled_or_not_needed(values: str) -> None:
    assert "AdmissionPolicy" not in render(values, POLICY_API)


@pytest.mark.parametrize(("setting", "reason"), [("auto", "has no ValidatingAdmissionPolicy"), ("false", "is false")])
def test_unprotected_proxy_causes_a_warning(setting: str, reason: str) -> None:
    values = f"migration.statefulSet=etcd,migration.protectProxy={setting}"
    manifests, notes = output("helm", "install", "quorate", CHART, "--dry-run=client", "--set", values).split("NOTES:")
    assert "AdmissionPolicy" not in manifests
    assert re.search(f"WARNING: .* from removing the proxy, because\n.*{reason}", notes)


def test_proxy_patch_refuses_a_rollout_of_several_pods_at_once(tmp_path: Path) -> None:
    chart = tmp_path / "quorate"
    shutil.copytree(CHART, chart)
    etcd = "spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 2}}}"
    (chart / "templates/patch.yaml").write_text('{{ include "quorate.proxyPatch" (list . (fromYaml "' + etcd + '")) }}')
    assert "maxUnavailable=2" in output("helm", "template", "quorate", chart, exit_code=1)


def test_null_removes_user_id() -> None:
    assert "runAsUser" not in render("podSecurityContext.runAsUser=null")


def test_dashboard_is_json_with_all_panels() -> None:
    dashboard = json.loads(template("dashboard", MONITORING).partition(".json: |\n")[2])
    assert len(dashboard["panels"]) == len(find_all("^- title", read(f"{CHART}/panels.yaml")))


@pytest.mark.parametrize("metric", monitored_metrics())
def test_monitored_metric_is_documented(metric: str) -> None:
    assert read("docs/6-reference/metrics.md").count(f"\n| `{metric.removesuffix('_bucket')}` |") == 1


def test_chart_version_matches_workspace_version() -> None:
    assert find_all("^version: (.*)", read(f"{CHART}/Chart.yaml")) == [first_match('^version = "(.*)"', read("Cargo.toml"))]


def test_default_image_matches_containerfile() -> None:
    built = find_all("localhost/quorate/etcd:[0-9a-z.-]*", read("packaging/Containerfile"))
    assert find_all('^ *image: "(.*)"', template("statefulset", "size=3")) == built


def test_plain_manifests_are_current() -> None:
    generator = "packaging/kubernetes/generate"
    assert read("packaging/kubernetes/quorate.yaml") == output(generator), f"regenerate them with {generator}"


def test_plain_manifests_contain_no_private_key() -> None:
    assert "tls.key: " not in read("packaging/kubernetes/quorate.yaml")


def test_values_reference_is_current() -> None:
    generated = output(sys.executable, VALUES_GENERATOR)
    assert read("docs/6-reference/helm-values.md") == generated, f"regenerate it with {VALUES_GENERATOR}"


@pytest.mark.parametrize(
    ("pattern", "replacement", "error"),
    [
        pytest.param("^.*# Container image tag.*\n", "", "no description for image.tag;", id="no_comment"),
        pytest.param("^spread:.*\n", "", "no description for spread;", id="only_in_schema"),
        pytest.param("^  tag:", "  label:", "image.label is not declared", id="not_in_schema"),
    ],
)
def test_values_generator_reports_undocumented_value(tmp_path: Path, pattern: str, replacement: str, error: str) -> None:
    chart = tmp_path / "quorate"
    shutil.copytree(CHART, chart)
    edited = re.sub(pattern, replacement, read(f"{CHART}/values.yaml"), flags=re.MULTILINE)
    (chart / "values.yaml").write_text(edited, encoding="utf-8")
    assert output(sys.executable, VALUES_GENERATOR, chart, exit_code=1).startswith(error)
