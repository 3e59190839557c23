"""The certificates of the clusters that `--tls` starts."""

import ssl
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from .process import run

NEW_CERTIFICATE = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]


@dataclass(frozen=True)
class Credentials:
    """The files with which a client or a member connects."""

    authority: Path
    certificate: Path
    key: Path

    @cached_property
    def context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.authority)
        context.load_cert_chain(self.certificate, self.key)
        return context

    def server_flags(self) -> list[str]:
        files = [f"trusted-ca-file={self.authority}", f"cert-file={self.certificate}", f"key-file={self.key}"]
        return [f"--{side}{flag}" for side in ("", "peer-") for flag in [*files, "client-cert-auth"]]

    def client_flags(self) -> list[str]:
        return [f"--cacert={self.authority}", f"--cert={self.certificate}", f"--key={self.key}"]


class Authority:
    """A new CA, which keeps all files in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.certificate, self.key = directory / "ca.pem", directory / "ca.key"
        files = ["-keyout", self.key, "-out", self.certificate]
        run([*NEW_CERTIFICATE, "-addext", "keyUsage=keyCertSign", "-subj", "/CN=authority", *files])

    def issue(self, name: str, subject: str, host: str) -> Credentials:
        certificate, key = self.certificate.with_stem(name), self.key.with_stem(name)
        signed = ["-CA", self.certificate, "-CAkey", self.key]
        leaf = ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:{host}"]
        run([*NEW_CERTIFICATE, *signed, *leaf, "-subj", subject, "-keyout", key, "-out", certificate])
        return Credentials(self.certificate, certificate, key)
