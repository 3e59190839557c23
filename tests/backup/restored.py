"""Restores a backup in each of the possible ways, and reads the result from a running server."""

import json
import shutil
from enum import Enum

from backed import BackedCluster, succeed
from backup_checks import require_program
from history import State, current_revision, digest, read_keys, read_state

QUICK_START = ["--heartbeat-interval", "10", "--election-timeout", "100"]
KEEP_REVISION = ["--bump-revision", "0"]


class Target(Enum):
    DIRECTORY = "a data directory"
    FILE = "a file, for Quorate"
    ETCD = "a file, for etcd"


class Restorer:
    """Uses one spare machine beside the cluster."""

    def __init__(self, cluster: BackedCluster) -> None:
        self.cluster = cluster
        self.node = cluster.add("restored")
        self.file = self.node.folder / "backup.db"

    def start(self, target: Target, *moment: str) -> int:
        """Restores, starts a server on the result, and returns its revision."""
        cluster = self.cluster
        node = self.node
        node.kill()
        shutil.rmtree(node.data, ignore_errors=True)
        self.file.unlink(missing_ok=True)
        member = [*node.restore_flags(), "--initial-cluster", f"{node.name}={node.peer_url}"]
        destination = [*member, *KEEP_REVISION] if target is Target.DIRECTORY else ["--file", str(self.file)]
        revision: int = json.loads(cluster.backup("restore", "--output", "json", *moment, *destination))["revision"]
        if target is Target.ETCD:
            succeed(
                [require_program("etcdutl", "etcdctl"), "snapshot", "restore", str(self.file), *member],
                {"ETCDCTL_API": "3"},
            )
            urls = [*node.listen_flags(), "--advertise-client-urls", node.client_url]
            node.spawn([require_program("etcd"), *member, *urls, *QUICK_START], {})
        else:
            if target is Target.FILE:
                succeed([str(cluster.binary), "snapshot", "restore", str(self.file), *member, *KEEP_REVISION], {})
            cluster.launch(node, QUICK_START)
        cluster.wait("the restored server", node.status, every=0.02)
        found = current_revision(cluster, node)
        # Leases can end as soon as the server runs.
        is_leased = any("lease" in key for key in read_keys(cluster, node, min(found, revision)))
        assert found >= revision, f"the restore of the revision {revision} into {target.value} has the revision {found}"
        assert found == revision or is_leased, (
            f"the restore of the revision {revision} into {target.value} has the revision {found}"
        )
        return revision

    def assert_state(self, target: Target, revision: int, state: State) -> None:
        """Fails unless the running server has that state at the revision, and the leases of its latest keys."""
        cluster = self.cluster
        node = self.node
        keys = read_keys(cluster, node, revision)
        # etcd has another hash.
        found = (
            State(state.hash, len(keys), digest(keys)) if target is Target.ETCD else read_state(cluster, node, revision)
        )
        assert found == state, f"the revision {revision}, restored into {target.value}, has {found} instead of {state}"
        if target is not Target.ETCD:
            leases = {lease["ID"] for lease in cluster.call(node, "lease/leases", {}).get("leases", [])}
            orphans = [key for key in read_keys(cluster, node, 0) if key.get("lease") not in {None, *leases}]
            assert not orphans, f"the restored revision {revision} has a key without its lease: {orphans[0]}"
        node.kill()

    def check(self, target: Target, revision: int, state: State, *flags: str) -> None:
        assert self.start(target, "--revision", str(revision), *flags) == revision
        self.assert_state(target, revision, state)
