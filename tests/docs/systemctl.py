"""Stands in for systemd on a machine of site.sh. It runs the packaged unit's command as its user, and reports readiness.

`.ci/run systemd` tests the unit itself under a real systemd.
"""

import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

PID = Path("/run/pid")
# The messages of the member to systemd.
NOTIFICATIONS = Path("/run/notifications")
SOCKET = "/run/notify"
DATA = Path("/var/lib/quorate")
SETTINGS = Path("/etc/default/quorate")
POLL_SECONDS = 0.1


def main(command: str, *flags: str) -> None:
    if command == "show":
        show()
    elif command == "supervise":
        supervise()
    elif command == "kill":
        stop(signal.SIGKILL)
    elif command == "stop" or (command == "disable" and "--now" in flags):
        stop(signal.SIGTERM)
    elif command in ("start", "restart"):
        if command == "restart":
            stop(signal.SIGTERM)
        start(wait="--no-block" not in flags)
    elif command != "enable":
        sys.exit(f"the stand-in for systemctl has no command {command!r}")


def notifications() -> dict[str, str]:
    lines = NOTIFICATIONS.read_text().splitlines() if PID.exists() else []
    return dict(line.split("=", 1) for line in lines if "=" in line)


def show() -> None:
    received = notifications()
    if "READY" in received:
        print("ActiveState=active\nSubState=running")
    elif PID.exists():
        print("ActiveState=activating\nSubState=start")
    else:
        print("ActiveState=inactive\nSubState=dead")
    print(f"LoadState=loaded\nEnvironment=ETCD_DATA_DIR={DATA}\nStatusText={received.get('STATUS', '')}")


def start(*, wait: bool) -> None:
    if not PID.exists():
        command = [sys.executable, "-I", __file__, "supervise"]
        with open("/run/log", "a") as log:
            supervisor = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, start_new_session=True
            )
        assert supervisor.stdout
        supervisor.stdout.readline()
    while wait and "READY" not in notifications():
        if not PID.exists():
            sys.exit("the member has exited")
        time.sleep(POLL_SECONDS)


def stop(signal_number: signal.Signals) -> None:
    if PID.exists():
        os.kill(int(PID.read_text()), signal_number)
    while PID.exists():
        time.sleep(POLL_SECONDS)


def supervise() -> None:
    """Runs the member until it exits. Prints a line once the member has been started."""
    DATA.mkdir(mode=0o700, exist_ok=True)
    shutil.chown(DATA, "quorate", "quorate")
    variables = {"PATH": os.environ["PATH"], "ETCD_DATA_DIR": str(DATA), "NOTIFY_SOCKET": SOCKET}
    if SETTINGS.exists():
        variables |= dict(word.split("=", 1) for word in shlex.split(SETTINGS.read_text(), comments=True))

    Path(SOCKET).unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener, NOTIFICATIONS.open("w", buffering=1) as received:
        listener.bind(SOCKET)
        os.chmod(SOCKET, 0o666)
        listener.settimeout(POLL_SECONDS)
        member = subprocess.Popen(
            ["quorate", "start"], env=variables, cwd="/", user="quorate", group="quorate", umask=0o077, stdout=sys.stderr
        )
        PID.write_text(str(member.pid))
        print(flush=True)
        while member.poll() is None:
            try:
                print(listener.recv(65536).decode(), file=received)
            except TimeoutError:
                continue
    PID.unlink()


if __name__ == "__main__":
    main(*sys.argv[1:])
