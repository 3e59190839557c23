"""Slows down or blocks the syncs of members."""

import fcntl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from launcher import Node

SOURCE = Path(__file__).parents[1] / "e2e" / "stall_syncs.c"


def sync_wrapper(node: Node, delay_ms: int = 0) -> list[str]:
    """Returns the command prefix that delays each sync of a member, and that `stalled_disks` needs."""
    library = node.folder / "stall_syncs.so"
    if not library.exists():
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SOURCE], check=True)
    return ["env", f"LD_PRELOAD={library}", f"STALL_FILE={node.folder / 'stall'}", f"SYNC_DELAY_MS={delay_ms}"]


@contextmanager
def stalled_disks(*nodes: Node) -> Iterator[None]:
    """Blocks the syncs of these members. The library creates the files, so this fails if it has no effect."""
    with ExitStack() as files:
        for node in nodes:
            fcntl.flock(files.enter_context((node.folder / "stall").open()), fcntl.LOCK_EX)
        yield
