"""Members renew their own certificates, and tolerate wrong clocks."""

from pathlib import Path

import pytest
from fake_clock import DAY, HOUR, LIBFAKETIME, FakeClock
from launcher import CLIENT_PORT
from secure_cluster import SecureCluster, assert_certificate_rejected
from secure_procedures import outlive_certificates


@pytest.fixture
def clock(workdir: Path) -> FakeClock:
    if not LIBFAKETIME:
        pytest.skip("libfaketime is not installed")
    return FakeClock(workdir / "clock")


def test_certificates_are_renewed_under_load(secure: SecureCluster, clock: FakeClock) -> None:
    secure.clock = clock
    a, _, _ = secure.bootstrap()
    secure.start_load()
    outlive_certificates(secure, clock)

    # Unlike the writer, a command and a restarted peer check the dates of the certificates.
    assert secure.retry("status", "--credentials", "admin/credentials.conf", "-w", "json").json["warnings"] == []
    secure.restart(a)
    secure.verify()


@pytest.mark.parametrize("names", ["a", "abc"])
def test_cluster_starts_after_five_years_off(secure: SecureCluster, clock: FakeClock, names: str) -> None:
    clock.set(-5 * 366 * DAY)
    secure.clock = clock
    nodes = secure.bootstrap(names)
    expired = secure.issue("app", "--prefix", "app/", "--valid-for", "365d")
    secure.write(nodes[0])
    secure.kill_all()

    secure.clock = None
    secure.start_all()
    for node in nodes:
        secure.wait(f"{node.name} to be ready", node.is_ready)
    assert_certificate_rejected(secure, nodes[0], CLIENT_PORT, expired)
    secure.connect_as(secure.issue("root", directory="admin"))
    secure.verify()


@pytest.mark.parametrize("offset", [HOUR, -HOUR], ids=["ahead", "behind"])
def test_member_with_clock_skew_joins(secure: SecureCluster, clock: FakeClock, offset: int) -> None:
    a, _, c = secure.prepare()
    clock.set(offset)
    c.wrapper = clock.wrapper
    secure.start_all()
    ids = secure.settle()
    secure.write(a)

    c.destroy()
    secure.start(c)
    secure.settle(gone=[ids["c"]])
    secure.verify()
