"""All members move to new machines in one edit of the cluster file."""

import pytest
from launcher import Node
from secure_cluster import SecureCluster, member_line
from status_checks import UNAVAILABLE, wait_for_status

NEEDS_CHOICE = 4


@pytest.mark.parametrize("order", ["old-first", "new-first", "alternating"])
@pytest.mark.parametrize("names", ["abc", "def"], ids=["same-names", "new-names"])
def test_all_members_are_replaced_in_any_order(secure: SecureCluster, names: str, order: str) -> None:
    old = secure.bootstrap(backup=True)
    old_ids = secure.settle()
    secure.start_load()
    new = replace_all(secure, names)

    alternating = [node for pair in zip(new, old, strict=True) for node in pair]
    for node in {"old-first": old + new, "new-first": new + old, "alternating": alternating}[order]:
        secure.distribute(node)
        if node in new:
            secure.start(node)
        secure.pause(1)

    secure.settle(gone=old_ids.values())
    secure.verify()
    assert len(secure.writer.revisions) == 1
    secure.wait_for_backup(secure.write(new[0]))
    assert len(list(secure.backup_directory.glob("lineage-*"))) == 1


@pytest.mark.parametrize("backup", [pytest.param(True, marks=pytest.mark.quick), False], ids=["backup", "no-backup"])
def test_new_machines_alone_create_no_second_cluster(secure: SecureCluster, *, backup: bool) -> None:
    old = secure.bootstrap(backup=backup)
    revision = secure.write(old[0])
    if backup:
        secure.wait_for_backup(revision)
    new = replace_all(secure, "def")
    secure.distribute()
    secure.start_all()
    for node in new:
        secure.assert_no_bootstrap(node)

    if backup:
        problem = wait_for_status(secure, UNAVAILABLE, "--data-dir", new[0].data)["problems"][0]
        assert (problem["cause"], problem["commands"]) == ("list_differs", [])
        assert old[0].host in secure.run("recover", "--data-dir", new[0].data, "--yes", code=NEEDS_CHOICE).text
    else:
        secure.refusal("recover", "--data-dir", new[0].data, "--yes")

    secure.distribute(*old)
    secure.verify()
    assert len(secure.writer.revisions) == 1


def test_old_machines_report_the_unfinished_move(secure: SecureCluster) -> None:
    old = secure.bootstrap(backup=True)
    replace_all(secure, "def")
    secure.distribute(*old)

    def status() -> bool:
        return "accepts writes" in secure.run("status", "--data-dir", old[0].data, code=None).text

    secure.wait_for_backup(secure.write(old[0]))
    secure.wait("the status of the old members", status)
    assert "Nothing was changed" in secure.run("recover", "--data-dir", old[0].data, "--yes", code=None).text
    secure.write(old[1])


def replace_all(secure: SecureCluster, names: str) -> list[Node]:
    """Edits only the operator's copy of the file."""
    old = secure.listed
    new = [secure.add(name) for name in names]
    text = secure.file.read_text()
    for before, after in zip(old, new, strict=True):
        text = text.replace(member_line(before), member_line(after))
    secure.file.write_text(text)
    secure.listed = new
    secure.connect_as(secure.admin)
    return new
