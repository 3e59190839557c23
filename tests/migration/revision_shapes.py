"""Writes revisions of all shapes: mixed transactions, range deletions, revocations and large values."""

from launcher import Json, Node, encode


def write_all_shapes(node: Node, lease: int) -> None:
    """Writes one revision of each shape that replication must reproduce."""

    def txn(*operations: Json) -> None:
        node.call("kv/txn", {"success": operations})

    def put(key: str | bytes, lease: int = 0) -> Json:
        return {"request_put": {"key": encode(key), "value": encode(key), "lease": lease}}

    def delete(key: str, end: str = "") -> Json:
        return {"request_delete_range": {"key": encode(key), "range_end": encode(end)}}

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
