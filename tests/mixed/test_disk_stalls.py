"""The leader's stall probe, with followers of the previous release."""

import time
from collections.abc import Callable
from functools import partial

import pytest
from disk_faults import stalled_disks, sync_wrapper
from launcher import Cluster, Node
from writer import Writer

STEP_DOWN_REASON = "stalled disk"
# Several election timeouts. A correct leader stays for a shared stall of any length.
SHARED_STALL_SECONDS = 4
# The leader appends no probe this early in a stall.
BEFORE_PROBE_SECONDS = 0.1


def is_leader(node: Node) -> bool:
    status = node.status()
    return bool(status.get("leader") == status["header"]["member_id"])


@pytest.mark.parametrize("versions", [("new", "old", "old"), ("new", "new", "old")], ids="-".join)
def test_stalled_leader_steps_down_only_after_the_other_disks_recover(
    cluster: Cluster,
    writer: Writer,
    start_mixed: Callable[..., list[Node]],
    versions: tuple[str, ...],
) -> None:
    leader, *followers = start_mixed(*versions, wrapper=sync_wrapper)

    def write(node: Node) -> None:
        key = f"small/{len(writer.acknowledged)}"
        cluster.wait(f"a write through {node.name}", partial(writer.put, node, key, b"value"))

    def attempt() -> bool:
        """Returns false if the leader changes early. On a busy machine, that can happen before all disks stall."""
        cluster.transfer_leadership(leader)
        write(leader)
        term = leader.status()["raftTerm"]
        earlier_step_downs = leader.log().count(STEP_DOWN_REASON)
        began = time.monotonic()
        with stalled_disks(leader):
            # The followers acknowledge the whole log before they stall too, so only a probe reveals their stall.
            write(followers[0])
            with stalled_disks(*followers):
                stalled_together = time.monotonic() - began < BEFORE_PROBE_SECONDS
                cluster.pause(SHARED_STALL_SECONDS)
                if stalled_together:
                    assert leader.log().count(STEP_DOWN_REASON) == earlier_step_downs
                if not is_leader(leader) or leader.status()["raftTerm"] != term:
                    return False
                log_start = len(leader.log())

            # The probe needs the acknowledgments of both followers, because the leader cannot sync it.
            cluster.wait("a successor", lambda: any(map(is_leader, followers)))
            for node in followers:
                write(node)
            return STEP_DOWN_REASON in leader.log()[log_start:]

    cluster.wait("the leader to outlast a shared stall, and then to step down because of its disk", attempt)
    for node in cluster.listed:
        write(node)
        writer.verify(node)
