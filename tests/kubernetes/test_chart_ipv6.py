"""The Helm chart on a Kubernetes cluster whose pods and Services have only IPv6 addresses."""

from collections.abc import Callable

import pytest
from chart_cluster import ROOT_PASSWORD, ChartCluster
from chart_steps import replace_volume
from load import Load
from release import Rendered

pytestmark = pytest.mark.chart_cluster(volumes=20, ipv6=True)


def test_lost_volume_is_replaced_over_ipv6(kubernetes: ChartCluster, start_load: Callable[..., Load]) -> None:
    release = Rendered(kubernetes.machine, "quorate", password=ROOT_PASSWORD)
    release.install()
    assert all(":" in pod.address for pod in release.ready(3).values())
    load = start_load(release)
    load.check(3)
    replace_volume(release, load)
    load.stop()
    release.uninstall()
