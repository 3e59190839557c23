"""Scenarios on simulated disks and networks.

`runner` starts one `worker` process per scenario and system. Only workers have gRPC installed, so `catalog`, `runner`
and `report` must not import the other modules.
"""
