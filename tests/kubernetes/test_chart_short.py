"""A short chart scenario for busy CI machines, where a stall can fail a write or delay the backup. It checks neither."""


import chart_backups as backups
import pytest
from chart_steps import grow_to_five, install_under_load, kill_leader, replace_volume
from release import Release

pytestmark = [pytest.mark.chart_cluster(volumes=20), pytest.mark.quick]


def test_release_heals_restores_and_grows(release: Release) -> None:
    with install_under_load(release) as load:
        replace_volume(release, load)
        kill_leader(release, load)
        backups.Disaster(release, load).verify_restore()
        grow_to_five(release, load)
