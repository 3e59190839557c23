#!/usr/bin/env bash
# Uses the Debian package under a real systemd. It runs inside tests/systems/vm: `.ci/run systemd`.
#
# Its folder has new.deb, old.deb of the last release, the rig, burst.py and tests/e2e/lib.sh.
set -uo pipefail
[ "$PWD" = /in ] || { echo "this script changes the system: run it by .ci/run systemd" >&2 && exit 2; }
# shellcheck source=tests/e2e/lib.sh
. ./lib.sh

ctl() { quorate ctl --dial-timeout 60s --command-timeout 60s "$@" 2>&1; }
value() { ctl get key --print-value-only; }
property() { systemctl show --value --property "$1" quorate; }

installs() {
    dpkg --install "$1" >/dev/null
    check "$1 does not start by itself" inactive "$(property ActiveState)"
    systemctl --quiet enable --now quorate
    check_like "systemd knows that $1 is ready" "^Serves clients" "$(property StatusText)"
    check "$1 takes a write" OK "$(ctl put key first)"
}

upgrades() {
    local before
    before=$(property MainPID)
    echo ETCD_LOG_LEVEL=info >>/etc/default/quorate
    dpkg --install new.deb >/dev/null
    check "an upgrade leaves the member running" "$before" "$(property MainPID)"
    check "it keeps the settings" ETCD_LOG_LEVEL=info "$(tail -n 1 /etc/default/quorate)"
    systemctl restart quorate
    check "the new release has the data" first "$(value)"
    dpkg --purge quorate >/dev/null
    check "a purge stops the member" "" "$(pgrep -x quorate)"
    check_like "and keeps the data" IDENTITY "$(ls /var/lib/quorate)"
    rm -r /var/lib/quorate && deluser --quiet quorate
}

restarts() {
    kill -9 "$(property MainPID)"
    await 1 property NRestarts
    await first value
    check "systemd restarts a killed member" "1 first" "$(property NRestarts) $(value)"
}

backs_up() {
    install -d -o quorate -m 770 -g adm /srv/backup
    echo QUORATE_BACKUP_URL=file:///srv/backup >>/etc/default/quorate
    systemctl restart quorate
    await yes sh -c 'quorate backup restore file:///srv/backup --revision 2 --file backup.db >/dev/null 2>&1 && echo yes'
    check "the unit's sandbox allows a backup" backup.db "$(ls backup.db)"
    sed -i /BACKUP_URL/d /etc/default/quorate
}

mounts_late() {
    systemctl stop quorate
    mv /var/lib/quorate /srv/volume
    install -d -o quorate -m 700 /var/lib/quorate
    systemctl start quorate
    mount --bind /srv/volume /var/lib/quorate
    await first value
    check "after a late mount the member serves the volume" first "$(value)"
    echo "/srv/volume /var/lib/quorate none bind,noauto" >>/etc/fstab
    systemctl stop quorate && umount /var/lib/quorate && systemctl daemon-reload && systemctl start quorate
    check "a volume in /etc/fstab is mounted first" "first 0" "$(value) $(property NRestarts)"
}

keeps_to_its_memory() {
    systemctl set-property quorate MemoryMax=256M && systemctl restart quorate
    python3 burst.py 127.0.0.1:2379 "/sys/fs/cgroup$(property ControlGroup)"
    check "300 large puts at once are answered within MemoryMax" "0 0" "$? $(property NRestarts)"
    systemctl stop quorate
    # Only the root group can have both processes and groups with limits.
    echo $$ >/sys/fs/cgroup/cgroup.procs
    ./rig crowd --bin /usr/bin/quorate --seconds 30 --list-mib 32 2>&1 | tee crowd
    check "the crowd, in a control group" "0 0" "$? $(grep -c 'only told its limit' crowd)"
}

check "control groups have version 2" cgroup2fs "$(stat -fc %T /sys/fs/cgroup)"
installs old.deb
upgrades
installs new.deb
restarts
backs_up
mounts_late
keeps_to_its_memory
[ "$failed" -eq 0 ] || journalctl --unit quorate --lines 40 --output cat --no-pager
summary
