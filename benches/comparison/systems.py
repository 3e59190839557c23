"""The systems that can be compared."""

from dataclasses import dataclass

from . import install
from .clusters import EmptyServer, EtcdCluster, ZooKeeperCluster

NAMES = ["quorate", "baseline", "etcd", "etcd-debian", "zookeeper", "empty"]


@dataclass
class System:
    name: str
    label: str
    cluster: type
    server: list
    client: list
    has_tls: bool = False


def prepare(name, options):
    """Installs or builds a system."""
    client = [options.client or options.quorate, "bench"]
    if name == "quorate":
        return System(name, "Quorate", EtcdCluster, [options.quorate, "start"], client, options.tls)
    if name == "baseline":
        return System(name, "Quorate, baseline", EtcdCluster, [options.baseline, "start"], client, options.tls)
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
    return System(name, f"etcd {install.version(program)}", EtcdCluster, [program], client, options.tls)
