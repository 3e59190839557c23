"""`quorate ctl follow` still works, but only `quorate migrate` is offered for a new migration."""

import re
from pathlib import Path

import pytest
from operator_tools import run_command


@pytest.mark.quick
@pytest.mark.parametrize("command", ["ctl --help", "completion bash", "completion zsh", "completion fish"])
def test_follow_is_not_listed(binary: Path, command: str) -> None:
    text = run_command([str(binary), *command.split()], {}).stdout
    assert "make-mirror" in text
    # `snapshot restore --follow` is a flag, which fish spells `-l follow`.
    assert not re.search(r"(?<![-\w])(?<!-l )follow(?![-\w])|_follow\b", text)


@pytest.mark.quick
@pytest.mark.parametrize("command", ["ctl follow --help", "docs ctl-follow"])
def test_follow_points_to_migrate(binary: Path, command: str) -> None:
    assert "quorate migrate" in run_command([str(binary), *command.split()], {}).stdout
