"""What following must carry, find and refuse. Each function gets two clusters of one member that do not run yet."""

import json
import os
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

from launcher import Failure, Json, Node, encode
from pairs import OTHER, Pair

READ_ONLY = "read-only because it is part of a live migration"


def expect(what: str, is_true: object) -> None:
    if not is_true:
        raise Failure(f"it is not true that {what}")


def put(key: str | bytes, lease: int = 0) -> Json:
    return {"request_put": {"key": encode(key), "value": encode(key), "lease": lease}}


def delete(key: str, end: str = "") -> Json:
    return {"request_delete_range": {"key": encode(key), "range_end": encode(end)}}


def write_all_shapes(node: Node, lease: int) -> None:
    def txn(*operations: Json) -> None:
        node.call("kv/txn", {"success": operations})

    for number in range(3):
        node.call("lease/grant", {"ID": lease + number, "TTL": 700 + number})
    for first in range(0, 900, 100):
        txn(*(put(f"many/{number:03}", lease * (number % 2)) for number in range(first, first + 100)))
    txn(put("b", lease + 1), put("a"), put(b"\0"), put(b"x\xff"), delete("many/000"))
    # 450 keys that lie between others, and then two long ranges with a key and a put between them.
    node.call("lease/revoke", {"ID": lease})
    txn(delete("many/5", "many/9"), delete("many/0", "many/2"), delete("many/200", "many/498"), put("many/2"))
    txn(put("z1"), put("z2"))
    txn(delete("z", "\0"), put("z2"))
    for number in range(3):
        node.call("kv/put", {"key": encode(f"large/{number}"), "value": encode(bytes(1_500_000))})


def same(pair: Pair) -> None:
    """Compares the clusters without the follower's help."""
    pair.proven()
    keys = [json.loads(pair.ctl(side, "get", "", "--prefix", "-w", "json")).get("kvs") for side in OTHER]
    expect("both have the same keys", keys[0] == keys[1] and pair.revision("old") == pair.revision("new"))
    pair.tools.wait("the same leases", lambda: len({frozenset(pair.ctl(side, "lease", "list").split()) for side in OTHER}) == 1)


def shapes(pair: Pair) -> None:
    """Revisions of all shapes, leases and compactions follow in both directions, live and from the history."""
    pair.start("old")
    pair.start("new")
    write_all_shapes(pair.old.listed[0], 0x10)
    pair.follow()
    for lease in (0x20, 0x30):
        same(pair)
        source, target = pair.source, OTHER[pair.source]
        write_all_shapes(pair.sides[source].listed[0], lease)
        pair.ctl(source, "lease", "revoke", f"{lease - 14:x}")
        same(pair)
        expect("a lease keeps its time", "TTL(702s)" in pair.ctl(target, "lease", "timetolive", f"{lease + 2:x}"))
        reason = "user name is empty" if pair.is_etcd and target == "old" else READ_ONLY
        for write in (["put", "a", "b"], ["del", "a"], ["lease", "revoke", f"{lease + 1:x}"], ["role", "add", "r"]):
            pair.refused(reason, *pair.at(target), *write)
        compacted = pair.revision(source) - 2
        pair.ctl(source, "compaction", str(compacted))
        pair.switch()
        pair.switch()
        pair.tools.wait("the compaction", partial(pair.is_compacted, target, compacted - 1))
        expect("no more is compacted", not pair.is_compacted(target, compacted))
        pair.switch()
    expect("the old cluster has no users or roles", pair.ctl("old", "user", "list") + pair.ctl("old", "role", "list") == "")
    member, revision = pair.new.listed[0], pair.revision("new")
    expect("health shows the lag", "replication lag is 0 revisions" in pair.ctl("new", "endpoint", "health"))
    expect("the metrics show a copy", "\nquorate_follow_closed 1\n" in member.probe("/metrics")[1])
    member.kill()
    pair.succeed("snapshot", "save", backup := str(pair.folder / "offline.db"), "--data-dir", str(member.data))
    status = json.loads(pair.succeed("ctl", "snapshot", "status", backup, "-w", "json"))
    expect("a stopped member's backup has what it followed", status["revision"] == revision)
    pair.start("new")
    pair.refused(READ_ONLY, *pair.at("new"), "put", "a", "b")


def leases(pair: Pair) -> None:
    """A lease that a client renews outlives its time in each copy and both switches, and expires once the client is gone."""
    pair.start("old")
    pair.begin()
    lease, client = pair.ctl("old", "lease", "grant", "10").split()[1], pair.tools.add("client")
    pair.ctl("old", "put", "held", "yes", "--lease", lease)
    pair.spawn(client, ["ctl", "lease", "keep-alive", lease, "--endpoints", pair.relay.client_url])
    for _ in OTHER:
        pair.tools.pause(12)
        pair.switch()
        expect("the key is there", "yes" in pair.ctl(pair.source, "get", "held"))
    pair.switch()
    client.kill()
    pair.tools.wait("the lease to expire", lambda: not pair.ctl("new", "get", "held"))
    same(pair)


def regranted_lease(pair: Pair) -> None:
    """A lease with two times to live is reported until it ends, and the keys are still compared when that is due."""
    library = os.environ.get("LIBFAKETIME") or next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    expect("libfaketime is installed", library)
    pair.start("old")
    pair.old.listed[0].call("lease/grant", {"ID": 7, "TTL": 700})
    pair.begin()
    pair.follower.kill()
    pair.ctl("old", "lease", "revoke", "7")
    pair.old.listed[0].call("lease/grant", {"ID": 7, "TTL": 800})
    later = {"LD_PRELOAD": str(library), "FAKETIME": "+1h", "FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_DISABLE_SHM": "1"}
    pair.follower.spawn([str(pair.quorate), *pair.words("run")], pair.new.variables() | later)
    pair.tools.wait("the report", lambda: "lease 7 has a TTL of 800s" in pair.run(*pair.words("status")).stdout)
    expect("the keys were compared", "keys match in both clusters" in pair.follower.log())
    pair.refused("still accepts writes: lease 7", *pair.words("switch", "--to", "new"))
    for _ in range(3):
        pair.refused("lease 7 has a TTL of 800s", *pair.words("status"))
    pair.ctl("old", "lease", "revoke", "7")
    same(pair)
    pair.switch()


def users(pair: Pair) -> None:
    """Users, passwords, roles and permissions follow, and only the source serves a user."""

    def write(side: str, login: str, key: str = "app/1") -> list[str]:
        return [*pair.at(side), "--user", login, "put", key, "v"]

    def change(commands: str) -> None:
        for command in commands.split(", "):
            pair.ctl(pair.source, *command.split())

    pair.start("old")
    is_3_4 = pair.old.listed[0].status()["version"].startswith("3.4")
    change("user add root:secret, user grant-role root root, user add app:one, user add gone:one, role add app")
    change("role grant-permission app --prefix readwrite app/, user grant-role app app, auth enable")
    pair.login = ["--user", "root:secret"]
    pair.restore(pair.save())
    for login in ([], ["--user", "app:one"], ["--user", "root:wrong"]):
        pair.refused("with the root role", *pair.words("run")[:-2], *login)
    pair.follow()
    pair.proven()
    change("user add late:two, user grant-role late app, user delete gone, role grant-permission app write extra")
    pair.tools.wait("the new user", lambda: pair.run(*pair.at("new"), "--user", "late:two", "get", "app/1").returncode == 0)
    pair.ctl("old", "user", "passwd", "app", "--interactive=false", text="two\n")
    pair.switch()
    pair.succeed(*write("new", "app:two", "extra"))
    pair.refused("authentication failed", *write("new", "gone:one"))
    pair.refused("permission denied" if pair.is_etcd else READ_ONLY, *write("old", "app:two"))
    change("user add last:three, user grant-role last app, role revoke-permission app extra, user revoke-role late app")
    output = pair.switch()
    pair.succeed(*write("old", "app:two"))
    pair.refused("permission denied", *write("old", "app:two", "extra"))
    pair.refused("permission denied", *write("old", "late:two"))
    if is_3_4:
        expect("the switch names the password that is lost", '["last"]' in output)
        pair.refused("authentication failed", *write("old", "last:"))
    else:
        pair.succeed(*write("old", "last:three"))
    expect("the roles are as before", pair.ctl("old", "role", "list").split() == ["app"])
    same(pair)


def late_login(pair: Pair) -> None:
    """Authentication that is turned on later follows, and a relay that it locks out sends no write to the copy."""
    pair.start("old")
    pair.begin()
    for command in ("user add root:secret", "user grant-role root root", "auth enable"):
        pair.ctl("old", *command.split())
    pair.follower.kill()
    pair.login = ["--user", "root:secret"]
    pair.follow()
    pair.tools.wait("the relay to let go", lambda: "paused forwarding" in pair.relay.log())
    pair.switch()
    pair.refused("deadline exceeded", "ctl", "--endpoints", pair.relay.client_url, *pair.login, "put", "a", "b")
    same(pair)


def stops(pair: Pair, reason: str) -> None:
    expect("the follower ends with an error", pair.follower.wait_for_exit() == 1)
    expect(f"it says {reason}", reason in pair.follower.log())
    pair.refused(reason, *pair.words("status"))


def differences(pair: Pair) -> None:
    """A byte that is changed in the data of either cluster is reported with its key, and without the values."""
    pair.start("old")
    pair.old.listed[0].call("kv/txn", {"success": [put(f"key/{number}") for number in range(100)]})
    pair.ctl("old", "put", "victim", "secret one")
    good, bad = pair.save(), pair.folder / "bad.db"
    bad.write_bytes(good.read_bytes().replace(b"secret one", b"secret two"))
    pair.restore(bad, "new", ["--follow", "--skip-hash-check"])
    difference = '"victim" (version 1, create revision 3, mod revision 3, lease 0) has a different value in each cluster'
    pair.refused(difference, *pair.words("run"))
    # A restored etcd has the same id each time, and a Quorate does not.
    pair.restore(good, "old", [])
    pair.begin()
    pair.restore(bad, "old", ["--skip-hash-check"])
    pair.refused('"victim"' if pair.is_etcd else "cluster ID mismatch", *pair.words("compare"))
    expect("no value is shown", "secret" not in pair.run(*pair.words("compare")).stdout)


def stray_write(pair: Pair) -> None:
    """A write that root makes at a closed etcd is named, and a restored copy follows again."""
    pair.start("old")
    pair.begin()
    pair.switch()
    if pair.is_etcd:
        pair.follower.kill()
        pair.ctl("old", "put", "stray", "v")
        pair.ctl("old", "put", "second", "v")
        pair.ctl("new", "put", "proper", "v")
        pair.follow()
        stops(pair, 'the old cluster has "stray"')
        pair.refused("", *pair.words("switch", "--to", "old"))
    pair.refused("may be missing writes", *pair.words("end", "--keep", "old"))
    pair.succeed(*pair.words("end", "--keep", "new"))
    pair.follower.wait_for_exit()
    pair.ctl("new", "put", "large", text="x" * 1_000_000)
    for quota in (["--quota-backend-bytes", "500000"], []):
        pair.old.listed[0].flags = quota
        pair.restore(pair.save("new"), "old", [])
        if quota:
            pair.refused("raise its --quota-backend-bytes", *pair.words("run", "--reverse"))
    pair.ctl("new", "put", "later", "v")
    pair.follow("--reverse")
    same(pair)
    pair.switch()


def mistakes(pair: Pair) -> None:
    """Wrong clusters are refused before anything is changed, and a gap is not skipped."""
    pair.start("old")
    pair.ctl("old", "put", "a", "1")
    pair.restore(pair.save(), flags=[])
    pair.refused("already contains data", *pair.words("run"))
    pair.refused("replication has not started", *pair.words("switch", "--to", "new"))
    pair.refused("the same cluster", *pair.at("new"), "follow", "run", "--old", pair.endpoints("new"))
    pair.ctl("new", "put", "still", "open")
    pair.begin()
    swapped = "is not Quorate" if pair.is_etcd else "cluster ID mismatch"
    pair.refused(swapped, *pair.at("old"), "follow", "run", "--old", pair.endpoints("new"))
    with closing(Pair(pair.quorate, pair.old.binary, pair.folder / "other", 1)) as other:
        other.start("old")
        for command in (["run"], ["switch", "--to", "new"], ["end", "--keep", "old", "--force"]):
            pair.refused("cluster ID mismatch", *pair.at("new"), "follow", *command, "--old", other.endpoints("old"))
    pair.follower.kill()
    pair.ctl("old", "del", "a")
    pair.ctl("old", "put", "b", "1")
    pair.refused("has unreplicated writes", *pair.words("end", "--keep", "new", "--force"))
    pair.ctl("old", "compaction", "4")
    pair.follow()
    stops(pair, "compacted up to revision 4")
    pair.follow("--diverged-exit-code", "65")
    expect("a service manager can tell that a restart is useless", pair.follower.wait_for_exit() == 65)
    expect("the copy is unchanged", pair.revision("new") == 2)
    pair.tools.wait("the health finding", lambda: "replication is failing" in pair.ctl("new", "endpoint", "health"))


def replace_partner(pair: Pair, *closing_words: str) -> None:
    """While the new cluster is down, a second one is paired with the old cluster, and closes it."""
    pair.follower.kill()
    pair.new.kill_all()
    pair.succeed(*pair.words("end", "--keep", "old", "--force"))
    with closing(Pair(pair.quorate, pair.old.binary, pair.folder / "other", 1)) as other:
        other.sides["old"] = pair.old
        other.begin()
        other.succeed(*other.words(*closing_words))
    pair.start("new")


def opens_only_alone(pair: Pair, etcd_refusal: str) -> None:
    force, put = pair.words("end", "--keep", "old", "--force"), [*pair.at("old"), "put", "a", "b"]
    pair.refused("belongs to another migration", *force)
    pair.refused(etcd_refusal if pair.is_etcd else READ_ONLY, *put)
    pair.new.kill_all()
    pair.succeed(*force)
    pair.succeed(*put)


def second_pair(pair: Pair) -> None:
    """A pair that had closed the old cluster does not open it after another pair has switched."""
    pair.start("old")
    pair.begin()
    pair.switch()
    replace_partner(pair, "switch", "--to", "new")
    opens_only_alone(pair, "user name is empty")


def ended_second_pair(pair: Pair) -> None:
    """The end of one pair does not open an old cluster that the end of another has left closed."""
    pair.start("old")
    pair.begin()
    # This leaves the alarm that etcd has during a switch.
    replace_partner(pair, "end", "--keep", "new", "--force")
    pair.succeed(*pair.words("end", "--keep", "old"))
    opens_only_alone(pair, "corrupt cluster")


def forced_return(pair: Pair) -> None:
    """A forced end opens the old cluster that its own pair has closed, and can be repeated."""
    pair.start("old")
    pair.begin()
    pair.switch()
    pair.follower.kill()
    for _ in range(2):
        pair.succeed(*pair.words("end", "--keep", "old", "--force"))
        pair.succeed(*pair.at("old"), "put", "a", "b")
        pair.refused(READ_ONLY, *pair.at("new"), "put", "a", "b")
    expect("no role is left", "quorate" not in pair.succeed(*pair.at("old"), "role", "list"))


def early_force(pair: Pair) -> None:
    """A copy that has never followed is not opened beside an old cluster that runs."""
    pair.start("old")
    pair.restore(pair.save())
    pair.refused("stop its members", *pair.words("end", "--keep", "new", "--force"))
    pair.ctl("old", "put", "a", "b")
    pair.refused("has unreplicated writes", *pair.words("end", "--keep", "new", "--force"))
    pair.refused(READ_ONLY, *pair.at("new"), "put", "a", "b")


def taken_copy(pair: Pair) -> None:
    """A second new cluster does not take the copy of the first for its own."""
    pair.start("old")
    pair.begin()
    pair.switch()
    with closing(Pair(pair.quorate, pair.old.binary, pair.folder / "other", 1)) as other:
        other.sides["old"] = pair.old
        other.restore(pair.save("new"), flags=[])
        other.refused("belongs to another migration", *other.words("run", "--reverse"))
    pair.switch()


def lost_copy(pair: Pair) -> None:
    """After a forced end, a new copy follows in place of one that is lost."""
    pair.start("old")
    pair.begin()
    pair.follower.kill()
    pair.relay.kill()
    pair.new.kill_all()
    pair.succeed(*pair.words("end", "--keep", "old", "--force"))
    pair.ctl("old", "put", "a", "b")
    pair.begin()
    pair.switch()


def interrupt_switch(pair: Pair) -> None:
    """Kills the follower after a switch has stopped the clients, and before it is decided."""
    command = pair.tools.add("switch")

    def attempt() -> bool:
        pair.relay.kill()
        pair.start_relay()
        pair.spawn(command, pair.words("switch", "--to", OTHER[pair.source]))
        pair.tools.wait("the switch", lambda: "paused forwarding" in pair.relay.log() or command.has_exited(), every=0.005)
        pair.follower.kill()
        command.kill()
        status = json.loads(pair.run(*pair.words("status", "-w", "json")).stdout)
        if status["switching"] and status["source"] == pair.source:
            return True
        pair.follow()
        pair.succeed(*pair.words("switch", "--to", pair.source))
        return False

    pair.tools.wait("an interrupted switch", attempt)


def lose(pair: Pair, lost: str, before_loss: Callable[[Pair], None] = lambda _: None) -> None:
    pair.start("old")
    pair.begin()
    if lost == "new":
        pair.switch()
    pair.tools.call(pair.relay, "kv/put", {"key": encode("before")})
    pair.proven()
    before_loss(pair)
    pair.sides[lost].kill_all()
    pair.succeed(*pair.words("end", "--keep", OTHER[lost], "--force"))
    pair.relay.kill()
    pair.start_relay()
    answer = pair.tools.call(pair.relay, "kv/deleterange", {"key": encode("before")})
    expect("clients go on with their data", answer["deleted"] == "1")
    pair.start(lost)
    if not pair.follower.process:
        pair.follow()
    pair.follower.wait_for_exit()
    pair.tools.pause(2)
    expect("the lost cluster gets no clients back", "kvs" not in pair.tools.call(pair.relay, "kv/range", {"key": encode("before")}))


def lost_old(pair: Pair) -> None:
    """The new cluster is opened by force. When the old one returns, the same revision does not make it current."""
    lose(pair, "old")
    pair.ctl("old", "put", "stray", "write")
    expect("both count the same revision", pair.revision("old") == pair.revision("new"))
    pair.refused("stop its members", *pair.words("end", "--keep", "old", "--force"))
    expect("the end warns", "may have writes" in pair.succeed(*pair.words("end", "--keep", "new", "--force")))
    expect("the stray write can be saved", "write" in pair.ctl("old", "get", "stray"))


def lost_in_switch(pair: Pair) -> None:
    """The new cluster is lost during a switch back. When it returns, the undoing of that switch moves no clients."""
    lose(pair, "new", interrupt_switch)
    expect("the follower names the cause", "forcibly made writable" in pair.follower.log())


def lost_new(pair: Pair) -> None:
    """The old cluster is opened by force, without the new one. When that returns, no end chooses its outdated data."""
    lose(pair, "new")
    pair.relay.kill()
    pair.spawn_relay()
    pair.tools.wait("the relay", pair.relay.log)
    pair.tools.pause(2)
    expect("a relay that starts lets its clients wait", "forwarding client connections to" not in pair.relay.log())
    pair.refused("forcibly made writable", *pair.words("end", "--keep", "new"))
    pair.succeed(*pair.words("end", "--keep", "old", "--force"))
    pair.refused(READ_ONLY, *pair.at("new"), "put", "a", "b")
    expect("clients go on with their data", "kvs" not in pair.tools.call(pair.relay, "kv/range", {"key": encode("before")}))


def both_written(pair: Pair) -> None:
    """If the lost cluster has overtaken the kept one, an end gives up either only once it is stopped."""
    lose(pair, "new")
    for key in "abc":
        pair.ctl("new", "put", key, "")
    for keep in OTHER:
        pair.refused("stop its members", *pair.words("end", "--keep", keep, "--force"))
    pair.old.kill_all()
    pair.succeed(*pair.words("end", "--keep", "new", "--force"))
    pair.start("old")
    pair.succeed(*pair.words("end", "--keep", "new", "--force"))
    pair.refused("corrupt cluster" if pair.is_etcd else READ_ONLY, *pair.at("old"), "put", "a", "b")


def restarted_relay(pair: Pair) -> None:
    """A relay that starts after a switch finds the way back. It also starts while the copy is down."""
    pair.start("old")
    pair.begin()
    pair.switch()
    # It logs in to the closed etcd, and the switch back makes that token invalid.
    pair.relay.kill()
    pair.start_relay()
    pair.switch()
    pair.tools.wait("the relay", lambda: "forwarding client connections to the old cluster" in pair.relay.log())
    pair.switch()
    pair.old.kill_all()
    pair.relay.kill()
    pair.start_relay()
    pair.tools.call(pair.relay, "kv/put", {"key": encode("a")})
    pair.succeed(*pair.words("end", "--keep", "new"))


SITUATIONS: list[Callable[[Pair], None]] = [
    shapes, leases, regranted_lease, users, late_login, differences, stray_write, mistakes, second_pair, ended_second_pair,
    forced_return, early_force, taken_copy, lost_copy, lost_old, lost_in_switch, lost_new, both_written, restarted_relay,
]
