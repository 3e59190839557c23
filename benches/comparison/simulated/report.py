"""The rows of the tables for simulated hardware."""

from dataclasses import dataclass

from .catalog import CONDITION_TITLES, Figures


@dataclass(frozen=True)
class Row:
    """A figure of a scenario. It can be used in place of a `Metric`."""

    title: str
    scenario: str
    figure: str
    # If set, the row shows the figure as a multiple of this other figure from the same cluster.
    reference: str | None = None

    def of(self, figures: Figures) -> float:
        return figures[self.figure] / (figures[self.reference] if self.reference else 1)


def for_each_condition(titles: dict[str, str], suffix: str = "") -> list[Row]:
    return [
        Row(f"{condition}: {title}", scenario, figure + suffix)
        for scenario, condition in CONDITION_TITLES.items()
        for figure, title in titles.items()
    ]


REQUESTS = {
    "leader_put": "put at the leader",
    "follower_put": "put at a follower",
    "leader_read": "read at the leader",
    "follower_read": "read at a follower",
}
CHECKS = {
    "rtt_ms": "RTT from leader to follower (ms)",
    "leader_fsync_ms": "fsync at the leader (ms)",
    "follower_fsync_ms": "fsync at the follower (ms)",
    "new_terms": "elections during the measurement",
    "failed": "failed requests",
}
SUMMARY = {
    "Simulated hardware: median latency under a light load (ms)": for_each_condition(REQUESTS, "_ms"),
    "Simulated hardware: scenarios": [
        Row("Linearizable read at a follower, RTT 100 ms (ms)", "follower-read", "follower_read_ms"),
        Row("… in round trips", "follower-read", "follower_read_ms", "rtt_ms"),
        Row("Read at the leader under load, RTT 100 ms (ms)", "leader-read", "leader_read_ms"),
        Row("… in round trips", "leader-read", "leader_read_ms", "rtt_ms"),
        Row("Put at a leader whose disk alone has a 100 ms fsync (ms)", "slow-leader", "leader_put_ms"),
        Row("… in the healthy cluster (ms)", "slow-leader", "healthy_put_ms"),
        Row("… relative to the healthy cluster", "slow-leader", "leader_put_ms", "healthy_put_ms"),
        Row("… elections during the measurement", "slow-leader", "new_terms"),
        Row("Failover after a leader crash, RTT 150 ms (ms)", "failover", "failover_ms"),
        Row("… in round trips", "failover", "failover_ms", "rtt_ms"),
        Row("… split votes (%)", "failover", "split_vote_percent"),
        Row("… number of crashes", "failover", "crashes"),
        Row("Follower reads that fail, RTT 520 ms", "failed-reads", "failed"),
        Row("… number of reads", "failed-reads", "reads"),
        Row("Catch-up of 300 MB, RTT 100 ms, 200 Mbit/s (s)", "catch-up", "seconds"),
        Row("… plain TCP (s)", "catch-up", "tcp_seconds"),
        Row("… relative to plain TCP", "catch-up", "seconds", "tcp_seconds"),
        Row("Leader changes (new terms) in stalls of all disks", "stalls", "new_terms"),
        Row("… number of stalls", "stalls", "stalls"),
        Row("… leases that expired despite keep-alives", "stalls", "expired_leases"),
        Row("Disk writes per member, idle (MB/h)", "idle-cost", "disk_mb_per_hour"),
        Row("Disk writes per member, 30 leases kept alive (MB/h)", "lease-cost", "disk_mb_per_hour"),
        Row("Network traffic between all members, idle (MB/h)", "idle-cost", "network_mb_per_hour"),
        Row("Listing 300 MB in pages of 500 with Python's gRPC client (s)", "listing", "seconds"),
    ],
}
DETAILS = {
    "Simulated hardware: p90 latency under a light load (ms)": for_each_condition(REQUESTS, "_p90_ms"),
    "Simulated hardware: measured conditions": for_each_condition(CHECKS),
}
