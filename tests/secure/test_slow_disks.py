"""Durability, reads and leases while the disks of members are slow or stalled."""

import json
import time
from contextlib import suppress

from disk_faults import stalled_disks, sync_wrapper
from launcher import Unanswered, encode
from secure_cluster import member_line

ELECTION_TIMEOUT_SECONDS = 4
ELECTION_FLAGS = ["--election-timeout", str(1000 * ELECTION_TIMEOUT_SECONDS)]


def start(secure, delay_ms=0):
    for node in secure.listed:
        node.wrapper = sync_wrapper(node, delay_ms)
        node.flags = ELECTION_FLAGS
    secure.start_all()


def start_with_witness(secure):
    """Returns the leader and the other full member."""
    a, b, _ = nodes = secure.enlist("abc")
    secure.run("init", *map(member_line, nodes), "witness")
    secure.distribute()
    secure.connect_as(secure.admin)
    start(secure)
    # A witness rejects issued credentials.
    secure.listed = [a, b]
    secure.wait("three voters", lambda: voter_count(a) == 3)
    secure.transfer_leadership(a)
    secure.wait("a healthy cluster", lambda: json.loads(a.probe("/health?verbose")[1])["verdict"]["state"] == "well")
    return a, b


def voter_count(node):
    members = node.call("cluster/member/list", {"linearizable": True})["members"]
    return sum(not member.get("isLearner") for member in members)


def reports_single_copy(node):
    return "single_copy" in node.probe("/health?verbose")[1]


def test_witness_does_not_replace_the_disk_of_a_slow_leader(secure):
    leader, _ = start_with_witness(secure)
    # This write needs the leader's disk, so the stall cannot have begun earlier.
    began = time.monotonic()
    secure.write(leader)
    with stalled_disks(leader), suppress(Unanswered):
        secure.writer.put(leader, "small/stalled", b"value", timeout=ELECTION_TIMEOUT_SECONDS / 2)
        assert time.monotonic() - began >= ELECTION_TIMEOUT_SECONDS
    secure.write(leader)


def test_slow_leader_and_witness_keep_all_writes_without_the_follower(secure):
    leader, follower = start_with_witness(secure)
    leader.stop()
    leader.wrapper = sync_wrapper(leader, 200)
    secure.start(leader)
    secure.transfer_leadership(leader)
    secure.wait("the second copy", lambda: not reports_single_copy(leader))
    for _ in range(10):
        secure.write(leader)

    # Entries that wait behind a sync are only in memory, so this loses them as a power cut would.
    leader.kill()
    follower.destroy()
    secure.start(leader)
    secure.writer.verify(leader)


def test_witness_cluster_reports_writes_that_have_one_copy(secure):
    first, second = start_with_witness(secure)
    for stalled, working in [(second, first), (first, second)]:
        with stalled_disks(stalled):
            secure.write(working)
            secure.wait("the finding", lambda node=working: reports_single_copy(node))
        secure.wait("the second copy", lambda node=working: not reports_single_copy(node))
        secure.writer.verify(stalled)


def test_stalled_leader_without_a_successor_serves_reads_and_keep_alives(secure):
    leader, follower, unreachable = secure.prepare("abc")
    start(secure)
    secure.settle()
    secure.transfer_leadership(leader)
    lease = secure.call(leader, "lease/grant", {"TTL": 600})["ID"]
    term = leader.status()["raftTerm"]

    unreachable.freeze()
    with stalled_disks(leader):
        secure.pause(3 * ELECTION_TIMEOUT_SECONDS)
        assert follower.status()["raftTerm"] == term
        for node in (leader, follower):
            secure.call(node, "kv/range", {"key": encode("any")})
            assert int(secure.call(node, "lease/keepalive", {"ID": lease})["result"]["TTL"]) > 0


def test_restart_with_a_slow_disk_keeps_the_remaining_ttl(secure):
    (node,) = secure.prepare("a")
    start(secure, delay_ms=250)
    secure.settle()
    lease = secure.call(node, "lease/grant", {"TTL": 600})["ID"]

    def remaining():
        return int(secure.call(node, "lease/timetolive", {"ID": lease})["TTL"])

    secure.wait("the lease to age", lambda: remaining() <= 570, every=1)
    before = remaining()
    secure.restart(node)
    # The documented two seconds, and one for rounding.
    assert remaining() <= before + 3
