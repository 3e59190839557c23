"""`quorate status` and `quorate recover` in a pod of the Helm chart, where they need no flags to find the member."""

import chart_backups as backups
from isolated_machine import wait_for
from launcher import encode
from load import Load, missing
from release import Release

IN_POD = ("exec", "quorate-0", "--", "quorate")
STATUS_NO_WRITES = 4
RECOVER_UNCONFIRMED = 4


def test_quorum_loss_is_recovered_with_one_command(release: Release, load: Load) -> None:
    survivor = release.ready(3)[0]
    load.stop()
    span = backups.wait_for_backup(release, load)
    release.destroy(1, 2)

    def has_reached_all_pods() -> bool:
        planned = release.machine.attempt("kubectl", *IN_POD, "recover")
        return planned.returncode == RECOVER_UNCONFIRMED and "Reached 3 of 3 members" in planned.stdout

    wait_for("the plan includes the empty pods", has_reached_all_pods)
    status = release.machine.attempt("kubectl", *IN_POD, "status")
    assert status.returncode == STATUS_NO_WRITES, status.stdout + status.stderr
    assert "quorate recover" in status.stdout

    release.kubectl(*IN_POD, "recover", "--yes")
    backups.assert_resumes(release, load, span)
    assert release.ready(3)[0] == survivor, "the survivor was restarted"


def test_point_in_time_recovery_restarts_no_pod(release: Release, load: Load) -> None:
    pods = release.ready(3)
    load.stop()
    deletion = pods[0].call("kv/deleterange", key=encode("load/"), range_end=encode("load0"))
    revision = int(deletion["header"]["revision"])
    span = backups.wait_for_revision(release, revision)
    assert missing(pods[0], load.writes), "the deletion had no effect"

    release.kubectl(*IN_POD, "recover", "--revision", str(revision - 1), "--yes")
    backups.assert_resumes(release, load, span)
    assert release.ready(3) == pods, "a pod was restarted"
