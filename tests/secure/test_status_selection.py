"""Commands act on the cluster that the operator has named, and `status` and `recover` say which that is."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from secure_cluster import SecureCluster, endpoint
from status_checks import HEALTHY, UNAVAILABLE, wait_for_status

CREDENTIALS = "QUORATE_CREDENTIALS=admin/credentials.conf"


@pytest.mark.quick
def test_variables_override_a_member_in_the_working_directory(secure: SecureCluster) -> None:
    a, b, c = secure.bootstrap()
    stray = secure.add("stray")
    secure.launch(stray, ["--initial-advertise-peer-urls", stray.peer_url, f"--initial-cluster=stray={stray.peer_url}"])
    (secure.home / "default.quorate").symlink_to(stray.data)
    named = ["env", CREDENTIALS]
    wait_for_status(secure, HEALTHY, "--data-dir", stray.data, wrapper=named)

    b.kill()
    c.kill()
    cluster = wait_for_status(secure, UNAVAILABLE, wrapper=named)["cluster"]
    assert cluster["selected_by"] == "QUORATE_CREDENTIALS"
    assert endpoint(a) in cluster["examined_from"]
    for variable in (CREDENTIALS, f"ETCDCTL_ENDPOINTS={endpoint(a)}", "QUORATE_CLUSTER_FILE=cluster.conf"):
        for command in (["recover", "--dry-run"], ["reset-root-password"]):
            assert 'does not name the cluster of member "stray"' in secure.run(*command, code=1, wrapper=["env", variable]).text

    own = wait_for_status(secure, HEALTHY, wrapper=["env", f"ETCDCTL_ENDPOINTS={stray.client_url}"])["cluster"]
    assert 'member "stray"' in own["examined_from"]
    assert own["id"] != cluster["id"]


@pytest.mark.parametrize("command", ["status", "ctl del --prefix app/", "member list", "snapshot save copy.db", "credentials list"])
def test_plaintext_endpoints_in_a_variable_do_not_redirect_credentials(secure: SecureCluster, command: str) -> None:
    secure.prepare("a")
    stray = secure.add("stray")
    secure.launch(stray, ["--initial-advertise-peer-urls", stray.peer_url, f"--initial-cluster=stray={stray.peer_url}"])
    redirected = secure.run(*command.split(), "--credentials", "admin", code=2, wrapper=["env", f"ETCDCTL_ENDPOINTS={stray.client_url}"])
    assert "may belong to another cluster" in redirected.text


def test_cluster_file_variable_selects_a_cluster_that_has_no_local_member(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    stray = secure.add("stray")
    secure.launch(stray, ["--initial-advertise-peer-urls", stray.peer_url, f"--initial-cluster=stray={stray.peer_url}"])
    (secure.home / "default.quorate").symlink_to(stray.data)
    wait_for_status(secure, HEALTHY, "--data-dir", stray.data)

    cluster = wait_for_status(secure, HEALTHY, wrapper=["env", "QUORATE_CLUSTER_FILE=cluster.conf"])["cluster"]
    assert (cluster["selected_by"], cluster["examined_from"]) == ("QUORATE_CLUSTER_FILE", endpoint(a))


def test_stopped_member_of_the_named_cluster_is_still_examined(secure: SecureCluster) -> None:
    (a,) = secure.bootstrap("a")
    (secure.home / "a.quorate").symlink_to(a.data)
    named = ["env", CREDENTIALS]
    running = wait_for_status(secure, HEALTHY, wrapper=named)["cluster"]
    a.stop()
    assert wait_for_status(secure, UNAVAILABLE, wrapper=named)["cluster"] == running
    for command in (["status"], ["recover", "--dry-run"]):
        text = secure.run(*command, code=None, wrapper=named).text
        assert f'from member "a" at {a.host}' in text
        assert "selected by QUORATE_CREDENTIALS" in text


def test_cluster_file_in_the_working_directory_must_belong_to_the_named_cluster(secure: SecureCluster, foreign: Path) -> None:
    (a,) = secure.bootstrap("a")
    original = secure.file.read_text()
    staging = secure.home / "staging.conf"
    staging.touch(mode=0o600)
    staging.write_text(original.replace(a.host, f"{secure.network}.99"))

    for named in (foreign / "admin", staging):
        for command in ("secret rotate", "credentials issue app --prefix app/", "credentials revoke root"):
            output = secure.run(*command.split(), code=1, wrapper=["env", f"QUORATE_CREDENTIALS={named}"])
            assert "does not name the cluster of cluster.conf" in output.text
    assert "different clusters" in secure.refusal("credentials", "revoke", "root", "--credentials", staging)
    assert secure.file.read_text() == original
    secure.retry("secret", "rotate", wrapper=["env", CREDENTIALS])


def test_endpoints_of_two_clusters_are_an_error(secure: SecureCluster) -> None:
    nodes = [secure.add(name) for name in "ab"]
    for node in nodes:
        secure.launch(node, ["--initial-advertise-peer-urls", node.peer_url, f"--initial-cluster={node.name}={node.peer_url}"])
    command = ["status", "--endpoints", ",".join(node.client_url for node in nodes)]
    secure.wait("the error", lambda: "belong to different clusters" in secure.run(*command, code=None).stderr)


def test_unparsable_report_is_an_error(secure: SecureCluster) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"verdict": {"state": "well", "findings": [], "members": 3}}).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        try:
            expected = f"cannot parse the status report from {url}"
            secure.wait("the error", lambda: expected in secure.run("status", "--endpoints", url, code=1).text)
        finally:
            server.shutdown()
