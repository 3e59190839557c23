#!/usr/bin/env python3
"""Tries the continuous backup on real processes, with a folder, an S3 bucket, and a container of Azure.

The trials need Linux, `weed` of SeaweedFS, and etcd with `etcdutl` or `etcdctl` on the PATH. They keep their files
under $TMPDIR. The short form runs the main trials, each with either the folder or the bucket, and only reports times.
The long form runs all with both, and also fails if a time is too long, so it needs a machine that is not overloaded.

`--store` runs every scenario that makes sense with that store. Azure's needs `azurite-blob` of the npm package azurite.
The trials that bring a server of their own count as those of the folder. A scenario is skipped if it lacks what it needs:
root, libfaketime (or its path in $LIBFAKETIME), rclone with FUSE, openssl, ssh-keygen, or `--old`.
"""

import argparse
import os
import random
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent / "cluster"))

import test_azure_gcs_errors
import test_backup_health
import test_backup_settings
import test_bad_input
import test_cluster_loss
import test_directories
import test_key_files
import test_lineages
import test_replaced_objects
import test_restore
import test_restore_by_time
import test_s3_errors
import test_store_outages
import test_store_tls
from azurite import Azurite, AzuriteError
from backup_scenario import Scenario
from launcher import Failure, Skipped, claim_network, interrupted
from seaweed import Seaweed, SeaweedError
from stores import Service

FOLDER, BUCKET, CONTAINER = "folder", "bucket", "container"
STORES = {"folder": FOLDER, "s3": BUCKET, "azure": CONTAINER}
SERVICES: dict[str, type[Seaweed] | type[Azurite]] = {BUCKET: Seaweed, CONTAINER: Azurite}


class Outcome(Enum):
    PASSED = auto()
    FAILED = auto()
    SKIPPED = auto()


class Kind(NamedTuple):
    play: Callable[[Scenario], None]
    short: list[str]
    # What makes sense with a bucket also does with a container.
    long: tuple[str, ...] = (FOLDER, BUCKET)
    # If true, it runs only in the long form or by its name.
    is_heavy: bool = False


KINDS = {
    kind.play.__name__: kind
    for kind in (
        Kind(test_cluster_loss.three_lost, [FOLDER]),
        Kind(test_cluster_loss.one_lost, [FOLDER]),
        Kind(test_lineages.two_histories, [FOLDER]),
        Kind(test_lineages.staging, [FOLDER]),
        Kind(test_lineages.back_twice, [FOLDER]),
        Kind(test_backup_health.deleted, [BUCKET], (BUCKET,)),
        Kind(test_backup_health.unmounted, [FOLDER], (FOLDER,)),
        Kind(test_backup_health.swapped, [FOLDER], (FOLDER,)),
        Kind(test_backup_health.restarted, [BUCKET], (BUCKET,)),
        Kind(test_replaced_objects.replaced_while_down, []),
        Kind(test_replaced_objects.moved_one, [], (FOLDER,)),
        Kind(test_replaced_objects.moved_three, [FOLDER], (FOLDER,)),
        Kind(test_replaced_objects.moved_as_documented, [], (FOLDER,)),
        Kind(test_replaced_objects.base_truncated, [FOLDER], (FOLDER,)),
        Kind(test_replaced_objects.base_overwritten, [FOLDER], (FOLDER,)),
        Kind(test_replaced_objects.foreign_log, [], (FOLDER,)),
        Kind(test_replaced_objects.verified_once, [], (FOLDER,)),
        Kind(test_backup_settings.retention_differs, [FOLDER], (FOLDER,)),
        Kind(test_backup_settings.settings_differ, [], (FOLDER,)),
        Kind(test_backup_settings.misread_keys, [FOLDER], (FOLDER,)),
        Kind(test_backup_settings.key_removed, [FOLDER], (FOLDER,)),
        Kind(test_backup_settings.group_refused, [], (FOLDER,)),
        Kind(test_s3_errors.throttled, [FOLDER], (FOLDER,)),
        Kind(test_s3_errors.true_causes, [FOLDER], (FOLDER,)),
        Kind(test_s3_errors.overwriting, [FOLDER], (FOLDER,)),
        Kind(test_s3_errors.undeletable, [FOLDER], (FOLDER,)),
        Kind(test_s3_errors.hiccups, [FOLDER], (FOLDER,)),
        Kind(test_restore.plain_history, [FOLDER]),
        Kind(test_restore.secret_history, [BUCKET]),
        Kind(test_store_outages.dead, [BUCKET], (BUCKET,)),
        Kind(test_store_outages.hanging, [BUCKET], (BUCKET,)),
        Kind(test_store_outages.crawling, [BUCKET], (BUCKET,)),
        Kind(test_store_outages.overflow, [], (BUCKET,), is_heavy=True),
        Kind(test_store_outages.idle, [BUCKET], (BUCKET,)),
        Kind(test_bad_input.no_access, [BUCKET]),
        Kind(test_bad_input.wrong_key, [FOLDER]),
        Kind(test_bad_input.other_cluster, [BUCKET]),
        Kind(test_bad_input.copied_cluster, [FOLDER]),
        Kind(test_bad_input.damage, [FOLDER]),
        Kind(test_restore.one_prefix, [FOLDER]),
        Kind(test_restore.retention, [FOLDER]),
        Kind(test_cluster_loss.recovered, [FOLDER]),
        Kind(test_cluster_loss.all_killed, [BUCKET]),
        Kind(test_cluster_loss.lost_again, []),
        Kind(test_cluster_loss.restored_beside, [FOLDER]),
        Kind(test_lineages.staging_stays, []),
        Kind(test_lineages.forgetful_heir, []),
        Kind(test_lineages.upgraded, []),
        Kind(test_restore_by_time.clock_ahead, []),
        Kind(test_restore_by_time.clock_behind, []),
        Kind(test_restore_by_time.gap, []),
        Kind(test_restore_by_time.unwatched, []),
        Kind(test_restore_by_time.time_forms, [], (FOLDER,)),
        Kind(test_restore.one_namespace, []),
        Kind(test_key_files.key_files, []),
        Kind(test_key_files.raw_key_changed, []),
        Kind(test_key_files.old_key_files, []),
        Kind(test_directories.local_folders, [], (FOLDER,)),
        Kind(test_directories.not_mounted, [], (FOLDER,)),
        Kind(test_directories.no_hard_links, [], (FOLDER,)),
        Kind(test_directories.several_users, [], (FOLDER,)),
        Kind(test_s3_errors.backs_off, [], (FOLDER,)),
        Kind(test_store_tls.private_tls, [], (FOLDER,)),
        Kind(test_store_tls.wrong_tls, [], (FOLDER,)),
        Kind(test_azure_gcs_errors.azure_errors, [], (FOLDER,)),
        Kind(test_azure_gcs_errors.azure_deletions, [], (FOLDER,)),
        Kind(test_azure_gcs_errors.google_errors, [], (FOLDER,)),
        Kind(test_azure_gcs_errors.google_locked, [], (FOLDER,)),
        Kind(test_azure_gcs_errors.federated, [], (FOLDER,)),
    )
}


def main() -> int:
    options = parse_options()
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda *_: interrupted.set())
    network, claim = claim_network()
    with (
        claim,
        tempfile.TemporaryDirectory(prefix="quorate-services-") as folder,
        ExitStack() as services,
        ThreadPoolExecutor(options.jobs) as pool,
    ):
        # The trials with a folder run while the services start.
        futures = [pool.submit(play, name, FOLDER, None, seed, options) for name, seed in chosen(options, FOLDER)]
        for place, service_type in SERVICES.items():
            if not (trials := chosen(options, place)):
                continue
            try:
                service = service_type(f"{network}.1", Path(folder, place))
                services.callback(service.close)
                service.start()
            except (SeaweedError, AzuriteError) as error:
                interrupted.set()
                sys.exit(str(error))
            futures += [pool.submit(play, name, place, service, seed, options) for name, seed in trials]
        outcomes = [future.result() for future in as_completed(futures)]
    passed, failed, skipped = (outcomes.count(outcome) for outcome in Outcome)
    ending = f", {skipped} skipped" if skipped else ""
    print(f"{passed} passed, {failed} {'unfinished' if interrupted.is_set() else 'failed'}{ending}")
    return int(failed > 0 or (skipped > 0 and bool(os.environ.get("NO_SKIPS"))))


def chosen(options: argparse.Namespace, place: str) -> list[tuple[str, int]]:
    """The names and seeds of the trials to run with that place of the backup."""

    def is_chosen(kind: Kind) -> bool:
        if not (options.store or options.long or options.names):
            return place in kind.short
        is_wanted = place in [STORES[store] for store in options.store or ("folder", "s3")]
        has_time = options.long or bool(options.names) or not kind.is_heavy
        return is_wanted and has_time and (FOLDER if place == FOLDER else BUCKET) in kind.long

    seeds = range(options.seed, options.seed + options.trials)
    return [(name, seed) for seed in seeds for name in options.names or KINDS if is_chosen(KINDS[name])]


def parse_options() -> argparse.Namespace:
    kinds = "\n".join(f"  {name:21}{kind.play.__doc__}" for name, kind in KINDS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"kinds of trials:\n{kinds}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("quorate", type=Path, metavar="QUORATE", help="the program to test")
    parser.add_argument("names", nargs="*", metavar="NAME", help="the kinds to run, with folder and bucket (all)")
    parser.add_argument("--store", action="append", choices=STORES, help="run them with this store; may be repeated")
    parser.add_argument("--old", type=Path, metavar="QUORATE", help="the program of release 0.2.0")
    parser.add_argument("--long", action="store_true", help="the long form, with more load and 1,000 restores")
    parser.add_argument("--restores", type=int, metavar="N", help="restores of each history (6, or 250 with --long)")
    parser.add_argument("--trials", type=int, default=1, metavar="N", help="trials of each kind (1)")
    parser.add_argument("--seed", type=int, default=1, metavar="N", help="the first of the consecutive seeds (1)")
    parser.add_argument("--jobs", type=int, metavar="N", help="trials side by side (all; --store: 16; --long: 2)")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="a folder for the whole logs of failed trials")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.names if name not in KINDS]:
        parser.error(f"{unknown[0]} is no kind of scenario; the kinds are {', '.join(KINDS)}")
    if any(number is not None and number < 1 for number in (options.restores, options.trials, options.jobs)):
        parser.error("--restores, --trials and --jobs must be at least 1")
    for program in filter(None, (options.quorate, options.old)):
        if not (program.is_file() and os.access(program, os.X_OK)):
            parser.error(f"{program} is not a program")
    if not any(chosen(options, place) for place in STORES.values()):
        parser.error("none of these trials makes sense with that store")
    options.restores = options.restores or (250 if options.long else 6)
    options.jobs = options.jobs or (2 if options.long else 16 if options.store else len(KINDS))
    return options


def play(name: str, place: str, service: Service | None, seed: int, options: argparse.Namespace) -> Outcome:
    """Runs one scenario, prints its outcome, and removes its processes and files."""
    if interrupted.is_set():
        return Outcome.FAILED
    title = f"{name} with a {place}, seed {seed}"
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="quorate-backup-") as folder, ExitStack() as cleanup:
        binary, rng = options.quorate.resolve(), random.Random(title)
        scenario = Scenario(binary, Path(folder), service, rng, options.long, options.restores, cleanup)
        scenario.old_binary = options.old and options.old.resolve()
        try:
            KINDS[name].play(scenario)
        except Skipped as lack:
            report(f"skip   {title}: {lack}")
            return Outcome.SKIPPED
        except Exception as error:  # noqa: BLE001 (the other trials go on)
            if not interrupted.is_set():
                reason = str(error) if isinstance(error, Failure) else traceback.format_exc()
                report(f"FAILED {title}: {reason}", *(cluster.last_lines() for cluster in scenario.clusters))
                if options.logs:
                    for cluster in scenario.clusters:
                        cluster.save_logs(options.logs / title / cluster.folder.name)
            return Outcome.FAILED
    report("; ".join([f"ok     {title}: {time.monotonic() - began:.0f} s", *scenario.figures]))
    return Outcome.PASSED


def report(*lines: str) -> None:
    print("".join(f"{line}\n" for line in lines), end="", flush=True)


if __name__ == "__main__":
    sys.exit(main())
