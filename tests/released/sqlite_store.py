#!/usr/bin/env -S python3 -B
"""Checks that the example `notes` opens the SQLite stores that earlier releases have written, and adds a row to them.

Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
"""

import argparse
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

from launcher import TIMEOUT_SECONDS, Failure, temporary_folder

DIRECTORY = "quorate-notes"
STORED_NOTES = 3
RELEASES_WITHOUT_STORES = {"0.1.0.tar.xz", "0.1.1.tar.xz", "0.2.0.tar.xz"}


def add_note(notes: Path, folder: Path, expected_id: int) -> None:
    """Runs the example once. It shuts member 1 down cleanly, and exits while members 2 and 3 are running."""
    done = subprocess.run([notes.resolve()], cwd=folder, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    if done.returncode != 0 or f"has note {expected_id}:" not in done.stdout:
        raise Failure(f"the example must add note {expected_id}, but has printed: {done.stdout}{done.stderr}")


def write_store(notes: Path, folder: Path) -> None:
    for note in range(1, STORED_NOTES + 1):
        add_note(notes, folder, note)


def check_store(notes: Path, archive: Path) -> None:
    with temporary_folder("released-store") as folder:
        subprocess.run(["tar", "-xJf", archive.resolve(), DIRECTORY], cwd=folder, check=True)
        # The second run opens what the first has made of the released files.
        last_note = STORED_NOTES + 2
        add_note(notes, folder, last_note - 1)
        add_note(notes, folder, last_note)
        with closing(sqlite3.connect(folder / DIRECTORY / "1/quorate-store/state.db")) as database:
            rows = database.execute("SELECT id, text FROM notes ORDER BY id").fetchall()
        if rows != [(note, "buy milk") for note in range(1, last_note + 1)]:
            raise Failure(f"member 1 must have {last_note} notes, but has {rows}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("notes", type=Path, help="such as target/debug/examples/notes")
    arguments = parser.parse_args()
    archives = [path for path in Path(__file__).parent.glob("*.tar.xz") if path.name not in RELEASES_WITHOUT_STORES]
    failed = 0
    for archive in sorted(archives):
        try:
            check_store(arguments.notes, archive)
        except (Failure, OSError, sqlite3.Error, subprocess.SubprocessError) as error:
            failed += 1
            print(f"FAILED: {archive.name}: {error}")
    print(f"{len(archives) - failed} passed, {failed} failed")
    return 0 if archives and not failed else 1


if __name__ == "__main__":
    sys.exit(main())
