"""Keeps what clients have seen, and has Porcupine judge it."""

import json
import subprocess
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from launcher import Failure


class Operation(NamedTuple):
    """A read or a conditional write. Each written value has its own number, and 0 is a missing key."""

    begun: int
    # None for a write without an answer, which may take effect at any later time.
    ended: int | None
    found: int
    left: int


class History:
    def __init__(self, checker: Path) -> None:
        self.checker = checker
        self.of_key: defaultdict[bytes, list[Operation]] = defaultdict(list)

    def verdicts(self, histories: Iterable[list[Operation]]) -> list[str]:
        lines = "".join(json.dumps(without_unseen_writes(history)) + "\n" for history in histories)
        return subprocess.check_output([self.checker], input=lines, text=True).split()

    def judge(self) -> str:
        for (key, history), verdict in zip(self.of_key.items(), self.verdicts(self.of_key.values()), strict=True):
            if verdict != "Ok":
                raise Failure(f"Porcupine's verdict on {key!r} is {verdict}: {json.dumps(history)}")
        operations = [operation for history in self.of_key.values() for operation in history]
        writes = sum(it.found != it.left for it in operations)
        unanswered = sum(it.ended is None for it in operations)
        return f"Porcupine accepts {len(operations)} operations, with {writes} writes, {unanswered} of them unanswered"

    def judge_stale_read(self) -> str:
        """Changes one read of the busiest key, so that it finds a value that had just been replaced."""
        busiest = max(self.of_key.values(), key=len)
        history = sorted(busiest, key=lambda it: it.begun)
        writes = [(it.ended, it.found) for it in history if it.ended and it.found not in (0, it.left)]
        replaced_at, value = writes[len(writes) // 2]
        place = next(place for place, it in enumerate(history) if it.begun > replaced_at and it.found == it.left)
        history[place] = history[place]._replace(found=value, left=value)
        if (verdict := self.verdicts([history])) != ["Illegal"]:
            raise Failure(f"Porcupine's verdict on a planted stale read is {verdict}")
        return f"Porcupine rejects one stale read that was planted among {len(history)} operations"


def without_unseen_writes(history: list[Operation]) -> list[Operation]:
    """An unanswered write whose value nobody has found explains nothing, and doubles the checker's work."""
    seen = {operation.found for operation in history}
    return [operation for operation in history if operation.ended or operation.left in seen]
