"""HTTPS buckets whose certificates are not signed by a public CA."""

import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from backed import BackedCluster, succeed
from backup_checks import assert_command_fails, require_program, restored_revision
from backup_scenario import Scenario
from mock_clouds import Azure, Cloud, Google, cluster_with_mock

Kind = Callable[[str, ssl.SSLContext], Cloud]
SERVER = "basicConstraints=critical,CA:FALSE"
AUTHORITY = "basicConstraints=critical,CA:TRUE"


def certificate(scenario: Scenario, name: str, *extensions: str, issuer: Path | None = None) -> Path:
    """Makes a certificate, with its key beside it. Without an issuer it is self-signed."""
    file = scenario.workdir / f"{name}.pem"
    command = [
        require_program("openssl"),
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
    ]
    command += ["-subj", f"/CN={name}", "-days", "2", "-out", str(file), "-keyout", str(file.with_suffix(".key"))]
    command += [word for extension in extensions for word in ("-addext", extension)]
    command += ["-CA", str(issuer), "-CAkey", str(issuer.with_suffix(".key"))] if issuer else []
    succeed(command, {})
    return file


def behind_tls(
    scenario: Scenario, kind: Kind, issuer: Path | None, role: str = SERVER, name: str | None = None
) -> tuple[BackedCluster, Path]:
    """Returns a cluster with such a bucket, and the certificate that must be trusted for it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    cluster, _ = cluster_with_mock(scenario, lambda host: kind(host, context))
    address = f"subjectAltName={name or f'IP:{cluster.network}.1'}"
    file = certificate(scenario, cluster.folder.name, role, address, issuer=issuer)
    context.load_cert_chain(file, file.with_suffix(".key"))
    return cluster, issuer or file


def test_private_certificate_is_trusted_only_when_configured(scenario: Scenario) -> None:
    """Covers both a private CA and a self-signed certificate."""
    authority = certificate(scenario, "authority", AUTHORITY)
    cases: list[tuple[Kind, str]] = [(Cloud, "AWS_CA_BUNDLE")]
    cases += [(Cloud, "SSL_CERT_FILE"), (Azure, "SSL_CERT_FILE"), (partial(Google, scenario), "SSL_CERT_FILE")]
    for kind, variable in cases:
        for issuer in (authority, None):
            cluster, trusted = behind_tls(scenario, kind, issuer)
            assert_command_fails(cluster, cluster.command("list"), "unknown CA", "SSL_CERT_FILE")
            cluster.store.environment[variable] = str(trusted)
            cluster.bootstrap("a")
            last = cluster.put("key")
            cluster.wait_for_backup()
            cluster.kill_all()
            assert restored_revision(cluster) == last


def test_tls_errors_are_diagnosed(scenario: Scenario, subtests: pytest.Subtests) -> None:
    authority = certificate(scenario, "authority", AUTHORITY)

    # That is what `openssl req -x509` makes by default.
    both, own = behind_tls(scenario, Cloud, None, role=AUTHORITY)
    misnamed, _ = behind_tls(scenario, Cloud, authority, name="DNS:other.invalid")
    right, _ = behind_tls(scenario, Cloud, authority)
    for variable in ("AWS_CA_BUNDLE", "SSL_CERT_FILE"):
        for cluster, file, words in (
            (both, own, "CA:FALSE"),
            (misnamed, authority, "the TLS certificate for"),
            (right, own, "unknown CA"),
            (right, scenario.workdir / "missing.pem", variable),
            (right, authority.with_suffix(".key"), variable),
        ):
            cluster.environment = {variable: str(file)}
            with subtests.test(words, variable=variable, file=file.name):
                assert_command_fails(cluster, cluster.command("list"), words)
