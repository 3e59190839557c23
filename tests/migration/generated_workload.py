"""Generates users, roles, leases and transactions, including the unusual ones that etcd accepts."""

import random
from collections import Counter
from contextlib import closing

from launcher import Json, Node, Unanswered, encode
from migration_data import lease_ids
from session import Session

USERS = ["alice", "bob", "with space", "ünï/cödé", "a:b"]
ROLES = ["reader", "writer", "r/1", "ròle two"]
PASSWORDS = ["first", "second"]
# Few distinct bounds make permissions overlap, repeat, and share their first key.
STARTS = [b"", b"\0", b"a", b"a", b"a", b"c", b"\xff"]
ENDS = [b"", b"\0", b"a\0", b"b", b"b", b"d"]
# There is one key at each bound, and one between any two of them.
KEYS = [b"\0", b"\x01", b"a", b"a\0", b"aa", b"b", b"c", b"cc", b"d", b"\xff", b"\xff\xff"]
LEASES = [1, 2, 3, -4, 2**63 - 1]
# Each of these means that the generated request does not fit the current state, or that only etcd allows it.
REFUSALS = (
    "already exists",
    "not found",
    "not granted",
    "invalid auth management",
    "unknown permission type",
    "duplicate key",
)


def put_op(key: bytes, value: bytes = b"", **fields: object) -> Json:
    return {"request_put": {"key": encode(key), "value": encode(value), **fields}}


def delete_op(key: bytes, end: bytes = b"") -> Json:
    return {"request_delete_range": {"key": encode(key), "range_end": encode(end)}}


def nested(operations: list[Json]) -> Json:
    return {"request_txn": {"success": operations}}


def access_of(member: Node, user: str, password: str) -> set[tuple[str, bytes]] | None:
    """Tries to read and write each of `KEYS` as a user. Returns what is permitted, or None if the login fails."""
    with closing(Session.to(member)) as session:
        session.root_password = session.token = None
        try:
            session.token = session.call("auth/authenticate", {"name": user, "password": password})["token"]
        except Unanswered as error:
            if "authentication failed" in str(error):
                return None
            raise
        return {(action, key) for key in KEYS for action in ("read", "write") if is_permitted(session, action, key)}


def is_permitted(session: Node, action: str, key: bytes) -> bool:
    # A permitted put fails later because of the unknown lease, so it changes nothing.
    method, body = ("kv/range", {}) if action == "read" else ("kv/put", {"lease": 999})
    try:
        session.call(method, {"key": encode(key), **body})
    except Unanswered as error:
        if "permission denied" in str(error):
            return False
        if "requested lease not found" not in str(error):
            raise
    return True


class Workload:
    """Sends random requests as root. The seed alone determines them, for a given version of etcd."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.accepted: Counter[str] = Counter()

    def run(self, node: Node, *, changes_passwords: bool) -> None:
        with closing(Session.to(node)) as session:
            for _ in range(120):
                self.send(session, *self.role_request())
            for _ in range(40):
                method, body = self.user_request()
                if changes_passwords or method not in ("auth/user/add", "auth/user/changepw", "auth/user/delete"):
                    self.send(session, method, body)
            for _ in range(8):
                self.send(session, *self.lease_request())
                leases = [0, *sorted(lease_ids(session))]
                for _ in range(4):
                    self.send(session, "kv/txn", {"success": self.transaction(leases)})

    def send(self, node: Node, method: str, body: Json) -> None:
        try:
            node.call(method, body)
        except Unanswered as error:
            if not any(refusal in str(error) for refusal in REFUSALS):
                raise
        else:
            self.accepted[method] += 1

    def role_request(self) -> tuple[str, Json]:
        rng = self.rng
        role = rng.choice(ROLES)
        keys = {"key": encode(rng.choice(STARTS)), "range_end": encode(rng.choice(ENDS))}
        # The types are READ, WRITE and READWRITE, and one that is undefined.
        permission = keys | {"permType": rng.choice([0, 0, 0, 1, 1, 1, 2, 7])}
        requests: list[tuple[str, Json]] = [
            ("auth/role/add", {"name": role}),
            ("auth/role/delete", {"role": role}),
            ("auth/role/grant", {"name": role, "perm": permission}),
            ("auth/role/revoke", {"role": role} | keys),
        ]
        return rng.choices(requests, weights=[8, 1, 16, 24])[0]

    def user_request(self) -> tuple[str, Json]:
        rng = self.rng
        user = rng.choice(USERS)
        role = rng.choice(ROLES)
        password = rng.choice(PASSWORDS)
        requests: list[tuple[str, Json]] = [
            ("auth/user/add", {"name": user, "password": password}),
            ("auth/user/add", {"name": user, "options": {"no_password": True}}),
            ("auth/user/changepw", {"name": user, "password": password}),
            ("auth/user/delete", {"name": user}),
            ("auth/user/grant", {"user": user, "role": role}),
            ("auth/user/revoke", {"name": user, "role": role}),
        ]
        return rng.choices(requests, weights=[8, 2, 4, 1, 8, 6])[0]

    def lease_request(self) -> tuple[str, Json]:
        lease = self.rng.choice(LEASES)
        if self.rng.random() < 0.3:
            return "lease/revoke", {"ID": lease}
        # etcd cannot change a TTL, so a reused ID keeps it.
        return "lease/grant", {"ID": lease, "TTL": 3600 + LEASES.index(lease)}

    def transaction(self, leases: list[int]) -> list[Json]:
        rng = self.rng
        shape = rng.choices(["small", "many puts", "scattered deletions"], weights=[8, 1, 1])[0]
        if shape == "small":
            return [self.operation(leases, depth=2) for _ in range(rng.randint(1, 4))]
        keys = [b"bulk/%03d" % number for number in rng.sample(range(400), 300)]
        if rng.random() < 0.5:
            keys.sort()
        lease = rng.choice(leases)
        operations = [put_op(key, key, lease=lease) if shape == "many puts" else delete_op(key) for key in keys]
        return [nested(operations[start : start + 100]) for start in range(0, len(operations), 100)]

    def operation(self, leases: list[int], depth: int) -> Json:
        rng = self.rng
        key = rng.choice(KEYS)
        kind = rng.choices(["put", "keep", "delete", "put and delete", "nest"], weights=[8, 1, 2, 2, depth])[0]
        if kind == "put":
            return put_op(key, rng.randbytes(rng.randint(0, 8)), lease=rng.choice(leases))
        if kind == "keep":
            # etcd crashes if the transaction has deleted this key, and no generated range covers it.
            return put_op(b"\0", ignore_value=True, ignore_lease=True)
        key = rng.choice(KEYS[1:])
        if kind == "delete":
            return delete_op(key, rng.choice(ENDS))
        if kind == "put and delete":
            return nested([nested([put_op(key)]), nested([delete_op(key, rng.choice(ENDS))])])
        return nested([self.operation(leases, depth - 1) for _ in range(rng.randint(0, 3))])
