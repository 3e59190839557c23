#!/usr/bin/env python3
"""s3.py ADDRESS FOLDER: runs an S3 service with the bucket `backups`, until it gets SIGTERM.

Once that works, FOLDER/process has the id of the service's process, and FOLDER/variables has its address and credentials.
"""

import signal
import sys
from contextlib import closing
from pathlib import Path

from seaweed import Seaweed


def main(address: str, folder: Path) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with closing(Seaweed(address, folder)) as service:
        service.start()
        (folder / "process").write_text(str(service.process and service.process.pid), encoding="utf-8")
        (folder / "variables").write_text("".join(f"{name}={text}\n" for name, text in service.environment().items()), encoding="utf-8")
        signal.pause()


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
