"""Checks the directory `paired`: two clusters of one member each, after a cutover without proxies."""

from launcher import Failure, Json, encode
from nodes import CLIENT_PORTS, HOST, Client, StoredCluster, peer_url, start_command

FENCED = "a"
SERVING = "b"


def start_clusters(cluster: StoredCluster) -> tuple[Client, Client]:
    for name in (FENCED, SERVING):
        command = start_command(name, [name]).replace("--data-dir ", "--data-dir paired/")
        cluster.serve(name, f"{command} --initial-advertise-peer-urls {peer_url(name)}")
    return Client(cluster, FENCED), Client(cluster, SERVING)


def expect_fenced(copy: Client) -> None:
    _, answer = copy.ask("kv/put", {"key": encode("refused")})
    if "read-only because it is part of a live migration" not in str(answer):
        raise Failure(f'the copy "{copy.name}" must refuse writes, but has answered {answer}')


def finish_command(name: str) -> str:
    return f"quorate migrate finish --yes --endpoints {HOST}:{CLIENT_PORTS[name]}"


def end_pairing(cluster: StoredCluster) -> Json:
    """Ends the migration in both clusters. Returns the keys with which each has started."""
    fenced, serving = start_clusters(cluster)
    found = {client.name: client.keys(0) for client in (fenced, serving)}
    expect_fenced(fenced)
    serving.put("resumed", "value")

    cluster.run(finish_command(SERVING))
    serving.put("finished", "value")

    if cluster.spawn("command", f"{finish_command(FENCED)} --keep etcd --discard-writes etcd").wait_for_exit() == 0:
        raise Failure("only the cluster at --endpoints can be kept")
    refused = cluster.spawn("command", finish_command(FENCED))
    if refused.wait_for_exit() == 0 or "--discard-writes" not in refused.log():
        raise Failure(f"the fenced cluster lags, and must be kept only by an explicit choice: {refused.log()}")
    expect_fenced(fenced)
    cluster.run(f"{finish_command(FENCED)} --discard-writes etcd")
    fenced.put("finished", "value")

    for name in (FENCED, SERVING):
        cluster.node(name).stop()
    return found
