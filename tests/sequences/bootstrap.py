"""Creates the cluster on which a sequence runs."""

from dataclasses import replace

from installation import ROOT_PASSWORD, Installation
from launcher import Node
from world import World

ETCD_PEER_PORT = 2380
ETCD_PRIVATE_ADDRESS = "127.0.0.1:2389"
REPLICA_PORT = 2479


def bootstrap(world: World) -> None:
    cluster, layout = world.cluster, world.layout
    cluster.listed = [cluster.add(name) for name in "abcde"[: layout.size]]
    cluster.listed[-1].is_witness = layout.has("witness")
    if layout.has("mixed"):
        for node in world.rng.sample(cluster.listed, layout.size // 2):
            node.binary = cluster.programs.previous
    if layout.has("standby"):
        cluster.listed.append(cluster.add("s"))
        cluster.listed[-1].is_standby = True
    cluster.init()
    cluster.distribute()

    if layout.kind == "migrated":
        migrate(world)
    cluster.start_stopped()
    if layout.kind != "migrated" and cluster.listed[0].root_password:
        enable_authentication(cluster)


def enable_authentication(cluster: Installation) -> None:
    flags = cluster.connection_flags(cluster.listed[:1])
    cluster.administer("ctl", "user", "add", f"root:{ROOT_PASSWORD}", *flags, done="already exists")
    cluster.administer("ctl", "user", "grant-role", "root", "root", *flags)
    cluster.administer("ctl", "auth", "enable", *flags, done="user name is empty")


def migrate(world: World) -> None:
    """Follows the manual setup of a live migration. A witness and a standby join afterward."""
    cluster = world.cluster
    members = [node for node in cluster.listed if not node.is_witness and not node.is_standby]
    replicas = [replace(node, client_port=REPLICA_PORT) for node in members]
    etcds = [companion(cluster, node, "etcd") for node in members]
    proxies = [companion(cluster, node, "proxy") for node in members]

    for etcd in etcds:
        start_etcd(cluster, etcd, etcds, etcd.client_url)
    enable_authentication(cluster)
    world.write(members)
    for node, replica in zip(members, replicas, strict=True):
        start_replica(cluster, node, replica, members)

    for etcd, proxy, replica in zip(etcds, proxies, replicas, strict=True):
        private_url = f"{etcd.scheme('--cert-file')}://{ETCD_PRIVATE_ADDRESS}"
        addresses = ["--listen", etcd.client_url, "--etcd", private_url, *cluster.admin_flags(replica)]
        spawn(cluster, proxy, [str(cluster.binary), "migrate", "proxy", "--data-dir", str(proxy.data), *addresses])
        cluster.wait("the proxy to register", lambda proxy=proxy: "registered as the proxy" in proxy.log())  # type: ignore[misc]
        etcd.stop()
        start_etcd(cluster, etcd, etcds, private_url)
        world.write(members)

    cluster.administer("migrate", "cutover", "--yes", *cluster.admin_flags(*replicas))
    for node in members:
        node.token = None
    world.write(members)
    cluster.administer("migrate", "finish", "--keep", "quorate", "--yes", *cluster.admin_flags(*replicas))
    for node, etcd, proxy in zip(members, etcds, proxies, strict=True):
        etcd.kill()
        proxy.stop()
        cluster.restart(node)
        world.write([node])


def companion(cluster: Installation, node: Node, role: str) -> Node:
    """Another process on the member's machine."""
    other = replace(node, folder=cluster.folder / f"{role}-{node.name}")
    other.data.mkdir(parents=True)
    (other.folder / "log").touch()
    cluster.nodes.append(other)
    return other


def start_etcd(cluster: Installation, etcd: Node, etcds: list[Node], listen_url: str) -> None:
    def peer_url(member: Node) -> str:
        return f"{member.scheme('--peer-cert-file')}://{member.host}:{ETCD_PEER_PORT}"

    flags = ["--listen-client-urls", listen_url, "--advertise-client-urls", etcd.client_url]
    flags += ["--listen-peer-urls", peer_url(etcd), "--initial-advertise-peer-urls", peer_url(etcd)]
    flags += ["--initial-cluster", ",".join(f"{member.name}={peer_url(member)}" for member in etcds)]
    spawn(cluster, etcd, [str(cluster.programs.etcd), *cluster.selection(etcd), *flags, *etcd.flags])


def start_replica(cluster: Installation, node: Node, replica: Node, members: list[Node]) -> None:
    password = cluster.home / "password"
    password.touch(mode=0o600)
    password.write_text(ROOT_PASSWORD)
    _, source, *tls_flags = cluster.connection_flags(members)
    flags = ["--replicate-from", source, "--replicate-user=root", f"--replicate-password-file={password}"]
    flags += [flag.replace("--", "--replicate-", 1) for flag in tls_flags]
    flags += ["--initial-cluster", ",".join(f"{member.name}={member.peer_url}" for member in members)]
    spawn(
        cluster,
        node,
        [str(cluster.binary), "start", *cluster.selection(node), *replica.listen_flags(), *flags, *node.flags],
    )


def spawn(cluster: Installation, node: Node, command: list[str]) -> None:
    node.spawn([*node.wrapper, *command], cluster.variables(), cwd=node.folder)
