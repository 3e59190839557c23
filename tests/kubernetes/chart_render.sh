#!/usr/bin/env bash
# Checks the Helm chart without a cluster. It needs helm and python3.
#
#   tests/kubernetes/chart_render.sh
#
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit
# shellcheck source=tests/e2e/lib.sh
. tests/e2e/lib.sh
export KUBECONFIG=/dev/null HELM_CACHE_HOME=$scratch HELM_CONFIG_HOME=$scratch HELM_DATA_HOME=$scratch
chart=packaging/helm/quorate
monitoring=monitoring.podMonitor=true,monitoring.alerts=true,monitoring.dashboard=true,monitoring.labels.release=ours
backup=backup.url=s3://b/f,backup.secret=s,backup.autoRestore=true,backup.encrypt=true,backup.env.AWS_REGION=r

# render SETTINGS [FLAG...]
render() { helm template quorate $chart --set "$1" "${@:2}" 2>&1; }

# part FILE SETTINGS: renders one template.
part() { render "tls.source=existing,$2" --show-only "templates/$1"; }

# refused SETTINGS PATTERN
refused() { check_like "$1 is refused" "^Error: .*$2" "$(render "$1")"; }

kinds() { sed -n 's/^kind: //p' | sort -u | xargs; }

for settings in size=3 size=1,networkPolicy.enabled=false "witness=true,tls.clients=true,spread=required,$monitoring" \
    "monitoring.serviceMonitor=true,nodeSelector.a=b,podLabels.c=d,storage.className=e,image.pullSecrets={f},extraArgs={--g}" \
    "$backup,backup.serviceAccountAnnotations.a=b,podAnnotations.c=d" backup.url=f,backup.claim=c backup.url=gs://b \
    auth.secret=r,tls.clients=true,tls.clientCertificates=false,setup.env.A=b; do
    check_like "helm lint with $settings" " 0 chart\(s\) failed" "$(helm lint --strict $chart --set "$settings" 2>&1)"
done

refused size=0 "invalid cluster size 0; set size to 1, or to 3 or more"
refused size=2 "a two-member cluster loses quorum if either member fails; set size to 3, and add witness=true"
refused size=5,witness=true "witness=true requires a three-member cluster"
refused "recover=quorate-3 1f 9@2" 'NAME is one of "quorate-0", "quorate-1", "quorate-2";'
refused "recover=quorate-2 1f 9@2,witness=true" 'NAME is one of "quorate-0", "quorate-1";'
refused "recover=quorate-0 1f" "invalid recover value: expected NAME CLUSTER-ID INDEX@TERM"
check_like "a Kubernetes without cert-manager is refused" "^Error: .*cert-manager is not installed" \
    "$(render tls.source=cert-manager --api-versions apps/v1/StatefulSet)"
refused fullnameOverride=a.b 'invalid StatefulSet name "a\.b".*change the release name or fullnameOverride'
refused witness=true,service.type=NodePort "no client Service for a cluster with a witness"
refused history=week "schema.*history"
refused image.digest=latest "schema.*digest"
refused size=three "schema.*size"
refused replicas=5 "schema.*replicas"
refused tls.source=none "schema.*source"
refused backup.autoRestore=true "backup\.url is required"
refused backup.url=/mnt/backups "backup\.claim to back up to a volume"
refused backup.url=https://host/b "backup\.env\.AWS_ENDPOINT_URL for a custom S3 endpoint"
refused backup.url=s3://b/f,backup.claim=c "a relative directory path on that volume"
refused backup.url=s3://b/f,backup.encrypt=true "a Secret that contains backup\.key"
refused backup.url=s3://b/f,backup.retention=7days "schema.*retention"
check "a URL with a password is refused, and is not shown" "secret for credentials" \
    "$(render backup.url=s3://id:sesame@b/f | grep -oE 'sesame|secret for credentials')"

check_like "the whole line of the log is accepted" $'\n    recover quorate-1 1f 9@2$' "$(part members.yaml "recover=recover quorate-1 1f 9@2")"
check "the size and a recovery restart no pod" "$(part statefulset.yaml size=3 | grep -v replicas:)" \
    "$(part statefulset.yaml "size=5,recover=quorate-4 1f 9@2" | grep -v replicas:)"
identity() { render "backup.url=s3://b/f,backup.serviceAccountAnnotations.role=$1"; }
check_like "the pods have the service account with the annotations" \
    "kind: ServiceAccount.*name: quorate.*role: a.*serviceAccountName: quorate" "$(identity a)"
check "another identity restarts the pods" 2 "$({ identity a && identity b; } | grep pod-checksum | sort -u | wc -l)"
check "an empty list of clients admits nobody" 1 \
    "$(render tls.source=existing --set-json 'networkPolicy.clients=[]' --show-only templates/network-policy.yaml | grep -c 'port: 2379')"
check "cert-manager takes the place of the Secrets" \
    "Certificate ConfigMap Issuer Job NetworkPolicy PodDisruptionBudget Role RoleBinding Service ServiceAccount StatefulSet" \
    "$(render tls.source=cert-manager,tls.clients=true | kinds)"
with_cert_manager=$(render tls.source=cert-manager,tls.clients=true --api-versions cert-manager.io/v1,apps/v1/StatefulSet)
check "cert-manager makes the Secrets that the pods mount" \
    "$(sed -n 's/.*{secretName: \(.*-tls\),.*/\1/p' <<<"$with_cert_manager" | sort -u | xargs)" \
    "$(sed -n 's/^  secretName: \(.*-tls\)$/\1/p' <<<"$with_cert_manager" | sort | xargs)"

guarded=tls.clients=true,auth.secret=root
check "rendering twice gives the same" "$(render $guarded)" "$(render $guarded)"
check "a rendered chart has no hook, and no record of a beginning" 0 "$(render $guarded | grep -cE 'helm.sh/hook|state: existing')"
check "another image gives the Jobs other names" 4 \
    "$({ render image.tag=a && render image.tag=b; } | grep -E 'name: quorate-(tls|setup)-' | sort -u | wc -l)"
check "clients need a certificate, unless that is turned off" "1 1 0" \
    "$(for it in true null false; do render tls.clients=true,tls.clientCertificates=$it | grep -c client-cert-auth; done | xargs)"

digest=sha256:$(printf '%064d' 7)
check_like "a digest pins the image" "image: \"localhost/quorate/etcd:[^\"]*@$digest\"" "$(part statefulset.yaml "image.digest=$digest")"
check_like "the history may be given in days" "--auto-compaction-retention=48h" "$(part statefulset.yaml history=2d)"
check_like "a large number in a file stays a number" "--auto-compaction-retention=1000000"$'\n' "$(render size=3 -f <(echo 'history: 1000000'))"
labeled=$(render "commonLabels.team=a,$monitoring,$backup")
check "each object and the pods have the common labels" "$(grep -cE '^(kind|  template):' <<<"$labeled")" "$(grep -c ' team: a$' <<<"$labeled")"
check "no common label takes the place of the chart's" quorate \
    "$(render 'commonLabels.app\.kubernetes\.io/name=other' | sed -n 's|^ *app.kubernetes.io/name: ||p' | sort -u)"
check "an anti-affinity of one's own takes the place of the chart's" "1 0" \
    "$(render size=3 --set-json 'affinity={"podAntiAffinity":{}}' | awk '/podAntiAffinity/ {a++} /weight: 100/ {w++} END {print a, w + 0}')"
check "the values of a release from before these keys still render" "$(part statefulset.yaml size=3)" \
    "$(part statefulset.yaml fullnameOverride=null,commonLabels=null,extraEnv=null,service=null,affinity=null,image.digest=null,auth=null,setup=null)"

check "both Jobs have a CPU limit, also with the values of an earlier release" "2 2" \
    "$(for settings in size=3 setup=null; do render $settings | grep -A1 ' limits:$' | grep -c 'cpu: 200m'; done | xargs)"
check "the Jobs' resources can be set" 2 "$(render setup.resources.limits.cpu=750m | grep -c 'cpu: 750m')"
for key in podLabels podAnnotations; do
    check "the members and both Jobs get $key" 3 "$(render $key.mesh=join | grep -c ' mesh: join$')"
    check "setup.$key overrides $key for the Jobs only" "join skip skip" \
        "$(render $key.mesh=join,setup.$key.mesh=skip | sed -n 's/^ *mesh: //p' | sort | xargs)"
done
check "no pod label makes a Job's pod a member" 2 \
    "$(render 'podLabels.app\.kubernetes\.io/component=member' | grep -c 'component: setup')"

# security_of_subchart VALUES: the pods' user settings when a parent chart has these values in its own values.yaml.
security_of_subchart() {
    local parent=$scratch/parent
    mkdir -p "$parent/charts" && cp -r $chart "$parent/charts"
    echo '{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: quorate, version: "*"}]}' >"$parent/Chart.yaml"
    echo "quorate: $1" >"$parent/values.yaml"
    helm template parent "$parent" | grep -oE '(runAs[A-Za-z]+|fsGroup): .*' | sort -u | xargs
}
check "a subchart keeps the default IDs" "fsGroup: 65532 runAsGroup: 65532 runAsNonRoot: true runAsUser: 65532" \
    "$(security_of_subchart '{podSecurityContext: {}}')"
check "a subchart can leave the IDs to the platform" "runAsNonRoot: true" "$(security_of_subchart '{platformAssignsIds: true}')"
check "null still removes an ID" 0 "$(render podSecurityContext.runAsUser=null | grep -c runAsUser)"

check "the dashboard is JSON with all panels" "$(grep -c '^- title' $chart/panels.yaml)" \
    "$(part dashboard.yaml "$monitoring" | sed '1,/\.json: |$/d' | python3 -c 'import json, sys; print(len(json.load(sys.stdin)["panels"]))')"
while read -r metric; do
    check "docs/6-reference/metrics.md has $metric" 1 "$(grep -c "^| \`${metric%_bucket}\` |" docs/6-reference/metrics.md)"
done < <(grep -ohE '[a-z]+_[a-z_]+\{' $chart/{panels.yaml,templates/alerts.yaml} | tr -d '{' | sort -u)

check "the chart has the version of the program" "$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)" \
    "$(sed -n 's/^version: //p' $chart/Chart.yaml)"
check "the chart names the image as it is called" "$(grep -o 'localhost/quorate/etcd:[0-9a-z.-]*' packaging/Containerfile)" \
    "$(part statefulset.yaml size=3 | sed -n 's/^ *image: "\(.*\)"/\1/p')"
check "packaging/kubernetes/generate has made the plain manifests" "" \
    "$(packaging/kubernetes/generate 2>&1 | diff packaging/kubernetes/quorate.yaml -)"
check "the plain manifests have no key" 0 "$(grep -cE 'tls\.key: ' packaging/kubernetes/quorate.yaml)"

check "the values reference is current (regenerate it with tests/kubernetes/helm_values.py)" "" \
    "$(tests/kubernetes/helm_values.py 2>&1 | diff docs/6-reference/helm-values.md -)"
# reference_after SED_SCRIPT: generates the values reference from a copy of the chart with an edited values.yaml.
reference_after() {
    cp -r $chart "$scratch" && sed -i "$1" "$scratch/quorate/values.yaml"
    tests/kubernetes/helm_values.py "$scratch/quorate" 2>&1
}
check_like "a value without a comment is reported" "^no description for image\.tag;" "$(reference_after '/# Container image tag/d')"
check_like "a value that is only in the schema is reported" "^no description for spread;" "$(reference_after '/^spread:/d')"
check_like "a value that is not in the schema is reported" "^image\.label is not declared" "$(reference_after 's/^  tag:/  label:/')"
summary
