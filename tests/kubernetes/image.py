#!/usr/bin/env python3
"""image.py TAG PROGRAM NAME...: writes a container image with a program and its shared libraries to standard output.

The program is in /usr/local/bin under each of the names.
"""

import hashlib
import io
import json
import platform
import re
import subprocess
import sys
import tarfile
from pathlib import Path


def archive(files: dict[str, bytes | str]) -> bytes:
    """A tar file. A text in place of bytes is the target of a link."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for path, content in files.items():
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.mode = 0o755
            if isinstance(content, str):
                entry.type, entry.linkname = tarfile.SYMTYPE, content
                tar.addfile(entry)
            else:
                entry.size = len(content)
                tar.addfile(entry, io.BytesIO(content))
    return out.getvalue()


def image(tag: str, program: str, name: str, *other_names: str) -> bytes:
    # ldd does not name the loader of a program that needs nothing else, so it is taken from another one.
    linked = subprocess.run(["ldd", program, "/bin/true"], capture_output=True, text=True, check=False).stdout
    files: dict[str, bytes | str] = {path: Path(path).read_bytes() for path in re.findall(r"(/\S+) \(", linked)}
    files[f"/usr/local/bin/{name}"] = Path(program).read_bytes()
    files.update({f"/usr/local/bin/{other}": name for other in other_names})
    layer = archive(files)
    config = {
        "architecture": "arm64" if platform.machine() == "aarch64" else "amd64",
        "os": "linux",
        "config": {"Env": ["PATH=/usr/local/bin"], "Cmd": [name]},
        "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
    return archive({"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()})


if __name__ == "__main__":
    sys.stdout.buffer.write(image(*sys.argv[1:]))
