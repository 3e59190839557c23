"""Follows the guides in reading order, in one shell, and compares the results with the pages.

It runs every `sh` and `console` block. It needs root, iproute2, curl, jq, protoc, and Debian's golang-etcd-server-dev.
"""

import os
import re
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from pages import Command, commands_of
from reader import Reader

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")

ROOT = Path(__file__).resolve().parents[2]
# These guides have no commands for the cluster from `quorate init`, or have tests of their own.
OTHER_GUIDES = {"installation", "migration", "etcd-flags", "helm", "migration-helm", "kubernetes-control-plane"}
HEALTHY = Command("", "quorate status", "Healthy: …\n")
PAUSE = "sleep 3"

# The situation that a section assumes.
BEFORE = {
    "Changing an address": "change_address 10.0.0.4 10.0.0.5",
    "Rotating the secret": "cp -r app app-before && quorate ctl --credentials app-before/credentials.conf get /app/x",
    "Restoring a backup": "await_backup && replace_machines 10.0.0.{1,2,3}",
    "Point-in-time recovery": f"await_backup && {PAUSE} && mark=$(now) && {PAUSE} && quorate ctl put mistake yes",
    "Restoring a snapshot": "quorate ctl put mistake yes",
    "Undoing accidental changes": f"""
        quorate ctl put config/db db1.internal && quorate ctl put config/pool 20
        {PAUSE} && mark=$(now) && {PAUSE} && make_mistakes""",
    "Restoring keys from a backup": """
        make_mistakes && await_backup
        quorate ctl compaction "$(quorate ctl get any -w json | jq .header.revision)" """,
    "Replacing a failed member": "replace_machines 10.0.0.2",
    "Quorum loss": "replace_machines 10.0.0.{1,2}",
    "Disk full or quota exceeded": "quorate ctl put unneeded value && quorate ctl del unneeded",
    "Failing over": "await_backup && crash 10.0.0.{1,2,3}",
}
# What a section promises, beyond the output that it shows.
AFTER = {
    # The later guides use the original machines.
    "Moving to new machines": ("move_back && quorate ctl get greeting", "…\ngreeting\nhello\n"),
    "Connecting with curl": ("quorate ctl get /app/language --print-value-only", "curl\n"),
    "Revoking credentials": ("! quorate ctl --credentials reports/credentials.conf get /app/language", "…\n"),
    "Rotating the secret": ("! quorate ctl --credentials app-before/credentials.conf get /app/x", "…\n"),
    "Point-in-time recovery": ("quorate status >/dev/null && quorate ctl get mistake", ""),
    "Rehearsing a recovery": ("quorate status", "Healthy: …\n"),
    "Restoring a snapshot": ("quorate status >/dev/null && quorate ctl get mistake", ""),
    "Undoing accidental changes": ("quorate ctl get --prefix config/ --print-value-only", "db1.internal\n20\n"),
    "Restoring keys from a backup": ("quorate ctl get --prefix config/ --print-value-only", "db1.internal\n20\n"),
    "Switching over": ("quorate status | awk '$2 == \"standby\" { print $1 }'", "s\n"),
}
FUNCTIONS = """
now() { date --utc +%FT%TZ; }
make_mistakes() { quorate ctl put config/db localhost && quorate ctl put config/debug 1 && quorate ctl del config/pool; }
move_back() {
    replace_machines 10.0.0.{1,2,3}
    sed -i 's/^.=10.0.0.6.*/a=10.0.0.1/; s/^.=10.0.0.7.*/b=10.0.0.2/; s/^.=10.0.0.8.*/c=10.0.0.3/' cluster.conf
    distribute 10.0.0.{1,2,3,6,7,8} || return
    until members=$(quorate member list) && ! grep -q '10.0.0.[678]:' <<<"$members"; do sleep 1; done
}
await_backup() {
    until [ "$(quorate backup list --output json | jq '.spans[-1].last.revision')" = \\
        "$(quorate ctl get any -w json | jq .header.revision)" ]; do sleep 1; done
}
"""
# The only changes to the pages' text. The cluster is minutes old, and the Go client comes from Debian instead of a module.
REPLACEMENTS = {
    r"(--time 15m|--to 5m|--to 2d)": lambda match: f"{match[0].split()[0]} $mark",
    r"go mod init example && go mod tidy": "export GO111MODULE=off GOPATH=/usr/share/gocode",
    r"etcd/client/pkg/v3/transport": "etcd/pkg/transport",
    r"etcd/client/v3": "etcd/clientv3",
}


def guides():
    links = re.findall(r"\]\(([13]-[\w/-]+\.md)\)", (ROOT / "docs/SUMMARY.md").read_text())
    return [ROOT / "docs" / link for link in links if Path(link).stem not in OTHER_GUIDES]


def sections():
    found = {}
    for page in guides():
        for command in commands_of(page):
            code = command.code
            for pattern, replacement in REPLACEMENTS.items():
                code = re.sub(pattern, replacement, code)
            found.setdefault((page.stem, command.section), []).append(replace(command, code=code))
    return found


@pytest.fixture
def offline_packages(workdir):
    """Downloads the client libraries, because the reader's network has no route out. Returns the variables for that."""
    requirements = ROOT / "tests/e2e/requirements-etcd3gw.txt"
    download = [sys.executable, "-m", "pip", "download", "--quiet", "-r", requirements, "--dest", workdir / "wheels"]
    subprocess.run(download, check=True)
    subprocess.run(["cargo", "fetch", "--quiet", "--manifest-path", ROOT / "tests/clients/rust/Cargo.toml"], check=True)
    build_directory = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "clients"
    return {
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": str(workdir / "wheels"),
        "CARGO_NET_OFFLINE": "true",
        "CARGO_PROFILE_DEV_DEBUG": "false",
        "CARGO_TARGET_DIR": str(build_directory),
        "CARGO_HOME": os.environ.get("CARGO_HOME", str(Path.home() / ".cargo")),
        "RUSTUP_HOME": os.environ.get("RUSTUP_HOME", str(Path.home() / ".rustup")),
        "GOCACHE": str(build_directory / "go"),
    }


def roll_back(reader, upgrade, previous):
    """Follows "Rolling back", so that the upgrade starts from the previous release."""
    (loop,) = [command for command in upgrade if "dpkg" in command.code]
    # The changelog's rollback steps require these writes, because the previous guide has just replaced members.
    reader.run("for value in $(seq 16); do quorate ctl put rollback $value; done && await_backup")
    reader.run(f"cp {Path(previous).resolve()} quorate.deb")
    reader.follow(loop)
    version = subprocess.check_output([previous, "--version"], text=True).split()[1]
    reader.follow(Command("", f"quorate status | grep -c ' {version}'", "3\n"))


def test_guides(pytestconfig, binary, workdir, offline_packages):
    with closing(Reader(workdir, binary, offline_packages)) as reader:
        reader.run(f"create_site\n{FUNCTIONS}")
        for (page, section), commands in sections().items():
            print(f"\n== {page}: {section}")
            if section in BEFORE:
                reader.follow(HEALTHY)
                reader.run(BEFORE[section])
            if section == "Rolling upgrade":
                if previous := pytestconfig.getoption("--old-quorate"):
                    roll_back(reader, commands, previous)
                reader.run(f"cp {binary} quorate.deb")
            for command in commands:
                reader.follow(command)
            if section in AFTER:
                reader.follow(Command(section, *AFTER[section]))


def test_moving_to_new_machines_can_reuse_the_names(binary, workdir):
    """The last old member is replaced while `quorate install` restarts it."""
    steps = sections()
    *_, check = steps["deployment", "Moving to new machines"]
    with closing(Reader(workdir, binary, {})) as reader:
        reader.run("create_site")
        for command in steps["deployment", "Creating a cluster"]:
            reader.follow(command)
        reader.run("sed -i 's/^a=.*/a=10.0.0.6/; s/^b=.*/b=10.0.0.7/; s/^c=.*/c=10.0.0.8/' cluster.conf")
        reader.run("distribute 10.0.0.{6,7,8,1,2,3}")
        reader.follow(check)


def test_every_assumption_belongs_to_a_section():
    assert {*BEFORE, *AFTER, "Rolling upgrade"} <= {section for _, section in sections()}


@pytest.mark.parametrize(
    ("shown", "printed", "matches"),
    [
        ("OK\n", "OK\n", True),
        ("OK\n", "OK\nwarning\n", False),
        ("", "OK\n", False),
        ("…\n", "", True),
        ("a…\nb\n", "a 1\n2\nb\n", True),
        ("…\nb\n", "a\n", False),
    ],
)
def test_output_is_compared_with_the_page(shown, printed, matches):
    assert Command("", "true", shown).has_printed(printed) == matches
