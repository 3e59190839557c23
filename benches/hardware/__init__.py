"""Simulated links and disks for real server processes. benches/compare and tests/exams/soak.py use this package.

Servers use the kernel's TCP and ext4, and only the devices below them are simulated. Create devices only in a process
that was started with `isolation.UNSHARE`, so that the kernel removes them however that process exits.
"""
