"""`quorate reset-root-password`."""

import pytest
from deployment import ROOT_PASSWORD, Deployment
from launcher import CLIENT_PORT, Node, Unanswered, encode

NEW_PASSWORD = "a new password"


def reset(deployment: Deployment, node: Node, password: str = NEW_PASSWORD, code: int = 0) -> str:
    return deployment.run("reset-root-password", "--data-dir", node.data, code=code, stdin=f"{password}\n".encode()).text


@pytest.mark.parametrize("managed", [pytest.param(True, marks=pytest.mark.quick), False], ids=["managed", "unmanaged"])
def test_reset_replaces_the_password_and_its_tokens(deployment: Deployment, managed: bool) -> None:
    a, b, c = deployment.bootstrap(managed=managed)
    assert a.token
    assert NEW_PASSWORD not in reset(deployment, b)

    deployment.call(a, "auth/authenticate", {"name": "root", "password": NEW_PASSWORD})
    assert a.request(CLIENT_PORT, "/v3/kv/range", {"key": encode("key")}, 60)[0] == 401
    with pytest.raises(Unanswered, match="authentication failed"):
        c.call("auth/authenticate", {"name": "root", "password": ROOT_PASSWORD})
    deployment.wait("the audit record", lambda: 'call="reset-root-password"' in b.log())
    assert NEW_PASSWORD not in b.log()


def test_refusals_say_what_to_do(deployment: Deployment) -> None:
    deployment.flags += ["--min-password-bytes", "8"]
    a, b, c = deployment.enlist("abc")
    deployment.start_all()
    deployment.settle()
    assert "user add root" in reset(deployment, a, code=1)

    deployment.enable_authentication(a)
    for password, problem in (("", "empty"), ("short", "at least 8 bytes"), ("x" * 73, "at most 72 bytes")):
        assert problem in reset(deployment, a, password, code=1)

    b.kill()
    c.kill()
    assert "running member" in reset(deployment, b, code=1)
    deployment.wait("quorum loss", lambda: a.probe("/readyz")[0] == 503)
    assert "quorum" in reset(deployment, a, code=1)

    deployment.start(b)
    deployment.call(a, "auth/authenticate", {"name": "root", "password": ROOT_PASSWORD})
