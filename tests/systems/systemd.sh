#!/usr/bin/env bash
# Uses the Debian package under a real systemd. It runs inside tests/systems/vm: `.ci/run systemd`.
#
# Its directory has new.deb, old.deb of the last release, the rig, burst.py, guest.sh and tests/e2e/lib.sh.
set -uo pipefail
# shellcheck source=tests/systems/guest.sh
. ./guest.sh || exit

recover() { quorate recover --yes --backup-timeout 60s "$@" 2>&1; echo "exit code $?"; }

# installs PACKAGE
installs() {
    dpkg --install "$1" >/dev/null
    check "$1 does not start by itself" inactive "$(property ActiveState)"
    systemctl --quiet enable --now quorate
    check_like "systemd knows that $1 is ready" "^Serving clients" "$(property StatusText)"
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
    rolls_back
    dpkg --purge quorate >/dev/null
    check "a purge stops the member" "" "$(pgrep -x quorate)"
    check_like "and keeps the data" IDENTITY "$(ls /var/lib/quorate)"
    rm -r /var/lib/quorate && deluser --quiet quorate
}

# Rolls back without any change to the data directory, and then upgrades again.
rolls_back() {
    ctl put key upgraded >/dev/null
    systemctl stop quorate
    dpkg --install old.deb >/dev/null 2>&1
    systemctl start quorate
    check "the old release is installed again" "quorate $(dpkg-deb --field old.deb Version)" "$(quorate --version)"
    check "the old release has the new release's write" upgraded "$(value)"
    check_like "the rolled-back member is healthy" " is healthy" "$(ctl endpoint health --cluster)"
    dpkg --install new.deb >/dev/null
    systemctl restart quorate
    check "a second upgrade keeps the data" upgraded "$(value)"
}

restarts() {
    kill -9 "$(property MainPID)"
    await 1 property NRestarts
    await first value
    check "systemd restarts a killed member" "1 first" "$(property NRestarts) $(value)"
}

backs_up() {
    install -d -o quorate -m 770 -g adm /srv/backup
    adduser --quiet quorate adm
    echo QUORATE_BACKUP_URL=file:///srv/backup >>/etc/default/quorate
    systemctl restart quorate
    await yes sh -c 'quorate backup restore file:///srv/backup --revision 2 --file backup.db >/dev/null 2>&1 && echo yes'
    check "the unit's sandbox allows a backup" backup.db "$(ls backup.db)"
    check "the backup's directories are shared with the group" "770 adm" \
        "$(find /srv/backup -mindepth 1 -type d -printf '%m %g\n' | sort -u)"
}

# Root passes no settings. The commands become the unit's user, who can read the backup only through a group.
recovers() {
    local before
    before=$(property MainPID)
    chown root /srv/backup
    check_like "status finds the unit's member" "the cluster accepts writes" "$(status_with "the cluster accepts writes")"
    check_like "recover reads the backup, and leaves a working cluster alone" "lineage 1.*exit code 3$" "$(recover)"

    install -D -m 600 backup.db /root/private/backup.db
    ctl put key discarded >/dev/null
    check_like "recover uses a file that only root can read" "exit code 0$" "$(recover --keep /root/private/backup.db)"
    await first value
    check "the same process serves the file's data" "$before first" "$(property MainPID) $(value)"

    systemctl stop quorate
    check_like "status reads the stopped member" "stopped .* intact" "$(status_with "stopped .* intact")"
    check_like "recover acts for the stopped member" "exit code 0$" "$(recover --keep /root/private/backup.db --start-over)"
    check "all files belong to the unit's user" "" "$(find /var/lib/quorate ! -user quorate)"
    sed -i /BACKUP_URL/d /etc/default/quorate
    systemctl start quorate
    check "the unit starts on the recovered data" first "$(value)"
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

reinstall() {
    dpkg --purge quorate >/dev/null
    rm -rf /var/lib/quorate /etc/quorate /etc/systemd/system/quorate.service.d
    dpkg --install new.deb >/dev/null
}
admin_value() { value --credentials admin/credentials.conf; }
anonymous_code() { quorate ctl --dial-timeout 10s --command-timeout 10s get key >/dev/null 2>&1; echo $?; }
backup_has_write() {
    rm -f secure.db
    quorate backup restore /srv/secure --key-file cluster.conf --revision "$1" --file secure.db >/dev/null 2>&1 && echo yes
}

installs_cluster_file() {
    local before
    systemctl stop quorate
    umount /var/lib/quorate && sed -i /quorate/d /etc/fstab
    rm -rf /etc/systemd/system.control/quorate.service.d
    reinstall
    succeeds quorate init a=127.0.0.1 --backup-url /srv/secure
    head -n -2 cluster.conf >truncated.conf
    check_like "a truncated file is refused" "nothing was installed.*truncated.conf" "$(quorate install truncated.conf 2>&1)"
    check_like "a missing backup directory is refused" "backup directory /srv/secure" "$(quorate install cluster.conf 2>&1)"
    check "a refusal changes nothing" "" "$(ls -d /etc/quorate 2>/dev/null; grep ^QUORATE /etc/default/quorate)"

    install -d -o quorate /srv/secure
    succeeds quorate install cluster.conf
    await active property ActiveState
    check "the administrator can write" OK "$(ctl --credentials admin/credentials.conf put key secure)"
    check "the service can only read the secret" "640 root quorate" "$(stat -c '%a %U %G' /etc/quorate/cluster.conf)"
    check_like "status needs no flags" "the cluster accepts writes" "$(status_with "the cluster accepts writes")"
    check "the sandbox allows the marker" quorate "$(stat -c %U /etc/quorate/cluster.conf.a.state)"
    await yes backup_has_write 2

    before=$(property MainPID)
    cp cluster.conf outdated.conf
    succeeds quorate install cluster.conf
    succeeds quorate secret rotate
    succeeds quorate install cluster.conf
    await yes sh -c 'grep -q rotating /etc/quorate/cluster.conf.a.state && echo yes'
    succeeds quorate secret retire --force
    succeeds quorate install cluster.conf
    await yes sh -c 'grep -q stable /etc/quorate/cluster.conf.a.state && echo yes'
    check "repetition and rotation need no restart" "$before" "$(property MainPID)"
    check_like "an outdated file is refused" "outdated.conf cannot replace" "$(quorate install outdated.conf 2>&1)"
    check "the new secret grants access" OK "$(ctl --credentials cluster.conf put key rotated)"
    await yes backup_has_write 3
    check_like "the old secret cannot read new backups" "different key" \
        "$(quorate backup verify /srv/secure --key-file outdated.conf 2>&1)"
}

recovers_with_cluster_file() {
    reinstall
    check_like "a new machine does not bootstrap beside a backup" "not ready yet" "$(quorate install cluster.conf 2>&1)"
    check_like "the cluster file and the backup suffice" "exit code 0$" "$(recover)"
    await active property ActiveState
    check "the recovered cluster has the last write" rotated "$(value --credentials cluster.conf)"
}

moves_to_tls() {
    reinstall
    rm -r cluster.conf admin
    printf 'ETCD_%s\n' NAME=a LISTEN_CLIENT_URLS=http://127.0.0.1:2379 LISTEN_PEER_URLS=http://127.0.0.1:2380 \
        INITIAL_CLUSTER=a=http://127.0.0.1:2380 >>/etc/default/quorate
    systemctl start quorate
    ctl put key plain >/dev/null
    succeeds quorate init a=127.0.0.1
    check_like "a plaintext member needs the flag" "with --allow-plaintext" "$(quorate install cluster.conf 2>&1)"
    succeeds quorate install cluster.conf --allow-plaintext
    await plain admin_value
    check "both kinds of client are served" "plain plain" "$(value) $(admin_value)"

    local connection pid
    pid=$(property MainPID)
    exec {connection}<>/dev/tcp/127.0.0.1/2379
    printf 'GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n' >&"$connection"
    read -r -t 60 -u "$connection" _
    check_like "a plaintext client blocks the last step" "plaintext clients at 127.0.0.1" \
        "$(quorate install cluster.conf 2>&1)"
    check "the member was not stopped" "$pid" "$(property MainPID)"
    exec {connection}>&-
    succeeds quorate install cluster.conf
    check_like "a secure member is not opened again" "already uses TLS" \
        "$(quorate install cluster.conf --allow-plaintext 2>&1)"
    check_like "only the administrator is served" "^[1-9] plain$" "$(anonymous_code) $(admin_value)"

    sed -i 's/^client-hosts =.*/client-hosts = db.example/' /etc/quorate/cluster.conf
    check_like "an edit in place restarts the member" "Changed settings: client-hosts.*Started the service" \
        "$(quorate install /etc/quorate/cluster.conf 2>&1)"

    systemctl stop quorate
    rm -r /var/lib/quorate
    check_like "a member without its data waits" "not ready yet" "$(quorate install cluster.conf 2>&1)"
    check "it creates no empty cluster" "" "$(find /var/lib/quorate -name IDENTITY)"
}

check "control groups have version 2" cgroup2fs "$(stat -fc %T /sys/fs/cgroup)"
installs old.deb
upgrades
installs new.deb
restarts
backs_up
recovers
mounts_late
keeps_to_its_memory
installs_cluster_file
recovers_with_cluster_file
moves_to_tls
[ "$failed" -eq 0 ] || journalctl --unit 'quorate*' --lines 40 --output cat --no-pager
summary
