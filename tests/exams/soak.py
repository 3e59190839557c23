#!/usr/bin/env python3
"""Runs three managed members under load, faults and mistakes, and has Porcupine judge what the clients have seen.

docs/6-reference/external-tests.md explains it. It needs root, iproute2, and the packages in tests/e2e/requirements.txt. It runs in namespaces
of its own, and keeps its files under $TMPDIR.
"""

import argparse
import itertools
import os
import random
import shlex
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "benches"))

from accidents import ACCIDENTS, DISK_ACCIDENTS, Site
from checker import History
from controllers import Load
from hardware.conditions import CONDITIONS
from hardware.isolation import UNSHARE, check_prerequisites
from launcher import Failure, Node, encode, interrupted

WARM_UP_MINUTES = 15
MOST_GROWTH = 1.15
FOLLOWER_READERS = 4

Sample = dict[str, float]


def main() -> int:
    options = parse_options()
    if "--inside" not in sys.argv:
        return run_in_namespaces()
    signal.signal(signal.SIGINT, lambda *_: interrupted.set())
    folder = options.inside / "files"
    folder.mkdir()
    if options.file_system:
        image = options.inside / "image"
        for words in (["truncate", "-s", "20G"], [f"mkfs.{options.file_system}", "-q"], ["mount", "--target", folder]):
            subprocess.run([*words, image], check=True)
    programs, passed = [[str(options.quorate.resolve())], *options.other], 0
    with closing(Site(programs, folder, ipv6=options.ipv6)) as site:
        if options.condition:
            site.simulate(CONDITIONS[options.condition])
        try:
            for result in examine(site, options):
                print(f"ok     {result}", flush=True)
                passed += 1
        except Failure as failure:
            print(f"FAILED {failure}\n{site.last_lines()}\n{passed} passed, 1 failed")
            return 1
    print(f"{passed} passed, 0 failed")
    return 0


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path, help="the program to test")
    parser.add_argument("checker", type=Path, help="the program that tests/exams/porcupine builds")
    parser.add_argument("--minutes", type=int, help="run this long, with one accident a minute (each kind once, quickly)")
    parser.add_argument("--ipv6", action="store_true", help="give the members no IPv4 address")
    parser.add_argument("--file-system", metavar="TYPE", help="keep all files on a new file system of this type")
    parser.add_argument(
        "--other", type=shlex.split, action="append", default=[], metavar="COMMAND", help="a build to alternate with"
    )
    parser.add_argument("--condition", choices=CONDITIONS, help="simulate these disks and links (see benches/README.md)")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.condition:
        if options.ipv6 or options.file_system:
            parser.error("--condition uses IPv4 and ext4, so it cannot be combined with --ipv6 or --file-system")
        try:
            check_prerequisites()
        except OSError as error:
            parser.error(str(error))
    return options


def run_in_namespaces() -> int:
    """The kernel ends all processes, mounts and networks of the run with its first process."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="quorate-soak-") as folder:
        return subprocess.run([*UNSHARE, sys.executable, *sys.argv, "--inside", folder], check=False).returncode


def examine(site: Site, options: argparse.Namespace) -> Iterator[str]:
    history, samples = History(options.checker.resolve()), []
    site.start_all()
    site.settle()
    kinds = ACCIDENTS + DISK_ACCIDENTS if options.condition else ACCIDENTS
    accidents = itertools.chain.from_iterable(random.sample(kinds, len(kinds)) for _ in itertools.count())
    readers = FOLLOWER_READERS if options.condition else 0
    with closing(Load(site, history, pause=0.08 if options.minutes else 0.002, follower_readers=readers)) as load:
        for accident in itertools.islice(accidents, options.minutes or len(kinds)):
            end = time.monotonic() + (60 if options.minutes else 0)
            if options.condition:
                site.transfer_leadership(site.nodes[0])
                site.pause(2)
            print(accident.__name__.replace("_", " "), flush=True)
            accident(site)
            site.settle()
            load.progress()
            site.pause(max(1, end - time.monotonic()))
            samples.append(sample(site))
            print(*(f"  {name} {figure:.0f}" for name, figure in samples[-1].items()), flush=True)
        site.kill_and_start(site.listed)
        site.settle()
        load.progress()
    load.read_all_objects()
    yield f"a watch has seen each of {load.watched} revisions once, through {len(samples)} accidents and a kill of all"
    if readers:
        if not load.follower_reads:
            raise Failure("no read at a follower has succeeded")
        yield f"the history includes {len(load.follower_reads)} additional reads at followers"
    yield history.judge()
    yield history.judge_stale_read()
    yield compare_hashes(site, options.quorate.resolve())
    if len(samples) >= 2 * WARM_UP_MINUTES:
        yield from judge_growth(samples[WARM_UP_MINUTES:])


def sample(site: Site) -> Sample:
    """The resources of the member that is never restarted, and the disk space of all."""
    process = site.listed[0].process
    assert process
    status = dict(line.split(":", 1) for line in Path(f"/proc/{process.pid}/status").read_text().splitlines())
    return {
        "memory (MiB)": int(status["VmRSS"].split()[0]) / 1024,
        "descriptors": len(os.listdir(f"/proc/{process.pid}/fd")),
        "threads": int(status["Threads"]),
        "its disk (MiB)": mebibytes_in(site.listed[0].data),
        "its log (MiB)": mebibytes_in(site.listed[0].data / "wal"),
        "the others' disks (MiB)": sum(mebibytes_in(node.data) for node in site.listed[1:]),
        "backup (MiB)": mebibytes_in(site.backup),
    }


def mebibytes_in(folder: Path) -> float:
    blocks = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                blocks += Path(parent, name).stat().st_blocks
    return blocks / 2048


def judge_growth(samples: list[Sample]) -> Iterator[str]:
    """Compares the means of the first and the last third."""
    third = len(samples) // 3
    for name in samples[0]:
        first, last = (statistics.mean(it[name] for it in part) for part in (samples[:third], samples[-third:]))
        result = f"{name}: {first:.0f} in the first third, and {last:.0f} in the last"
        if last > MOST_GROWTH * first:
            raise Failure(result)
        yield result


def compare_hashes(site: Site, quorate: Path) -> str:
    first = site.listed[0]
    revision = site.call(first, "kv/put", {"key": encode("last")})["header"]["revision"]

    def hash_of(node: Node) -> int:
        return int(site.call(node, "maintenance/hashkv", {"revision": revision})["hash"])

    hashes = [hash_of(node) for node in site.listed]
    url, restored = first.peer_url, first.folder / "restored"
    restore = [str(quorate), "backup", "restore", site.backup.as_uri(), "--revision", revision, "--name", first.name]
    restore += ["--bump-revision=0"]
    restore += [f"--data-dir={restored}", f"--initial-advertise-peer-urls={url}", f"--initial-cluster={first.name}={url}"]
    site.wait("the restore", lambda: subprocess.call(restore, stdout=subprocess.DEVNULL) == 0, every=5)
    for node in site.listed:
        node.destroy()
    restored.replace(first.data)
    first.flags = []
    site.write_file([first])
    site.start(first)
    hashes.append(hash_of(first))
    if len(set(hashes)) != 1:
        raise Failure(f"the members and the restored backup have the hashes {hashes}")
    return f"all members and the restored backup have the same hash at revision {revision}"


if __name__ == "__main__":
    sys.exit(main())
