"""Mutual TLS for a comparison: one authority, and one certificate that members and clients share."""

import ssl
from pathlib import Path

from .process import run


class Certificates:
    """New certificates for `host`, in `directory`."""

    def __init__(self, directory: Path, host: str) -> None:
        self.authority, self.certificate, self.key = (directory / name for name in ("ca.pem", "own.pem", "own.key"))
        authority_key = directory / "ca.key"
        new = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        signs = ["-addext", "keyUsage=keyCertSign"]
        run([*new, *signs, "-subj", "/CN=authority", "-keyout", authority_key, "-out", self.authority])
        signed = ["-CA", self.authority, "-CAkey", authority_key]
        leaf = ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:{host}"]
        run([*new, *signed, *leaf, "-subj", "/O=comparison", "-keyout", self.key, "-out", self.certificate])
        self.context = ssl.create_default_context(cafile=self.authority)
        self.context.load_cert_chain(self.certificate, self.key)

    def server_flags(self) -> list[str]:
        files = [f"trusted-ca-file={self.authority}", f"cert-file={self.certificate}", f"key-file={self.key}"]
        return [f"--{side}{flag}" for side in ("", "peer-") for flag in [*files, "client-cert-auth"]]

    def client_flags(self) -> list[str]:
        return [f"--cacert={self.authority}", f"--cert={self.certificate}", f"--key={self.key}"]
