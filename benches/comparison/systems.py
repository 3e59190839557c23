"""The systems that can be compared."""

from dataclasses import dataclass
from pathlib import Path

from . import install
from .clusters import EmptyServer, EtcdCluster, ZooKeeperCluster
from .secure_clusters import AuthenticatingEtcdCluster, InitCluster

NAMES = ["quorate", "baseline", "etcd", "etcd-debian", "zookeeper", "empty"]


@dataclass
class System:
    name: str
    label: str
    cluster: type
    server: list
    client: list
    # If set, this program replaces `client` for puts and reads.
    go_client: Path | None = None


def prepare(name, options):
    """Installs or builds a system."""
    client = [options.client or options.quorate, "bench"]
    go_client = install.go_client() if options.headline else None
    quorate, etcd = (InitCluster, AuthenticatingEtcdCluster) if options.tls else (EtcdCluster, EtcdCluster)
    if name == "quorate":
        return System(name, "Quorate", quorate, [options.quorate, "start"], client, go_client)
    if name == "baseline":
        return System(name, "Quorate, baseline", quorate, [options.baseline, "start"], client, go_client)
    if name == "empty":
        return System(name, "empty gRPC server", EmptyServer, [install.ours("rig", options), "empty-server"], client)
    if name == "zookeeper":
        class_path, version = install.zookeeper()
        # The heap is that of ZooKeeper's own start script.
        server = ["java", "-Xmx1000m", "-cp", class_path, "org.apache.zookeeper.server.quorum.QuorumPeerMain"]
        client = [install.ours("rig", options), "zookeeper"]
        return System(name, f"ZooKeeper {version}", ZooKeeperCluster, server, client)
    if name == "etcd":
        program = options.etcd or install.newer_etcd()
    else:
        program = install.debian("etcd-server") / "usr/bin/etcd"
    return System(name, f"etcd {install.version(program)}", etcd, [program], client, go_client)
