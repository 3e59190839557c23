#!/usr/bin/env bash
# Migrates from etcd under a real systemd, with reboots. It runs inside tests/systems/vm: `.ci/run systemd`.
#
# Its directory has new.deb, guest.sh, tests/e2e/lib.sh, Debian's etcd and etcd.service, and a self-signed certificate
# for 127.0.0.1 in etcd.pem and etcd.key. The machine runs this script at each boot.
set -uo pipefail
# shellcheck source=tests/systems/guest.sh
. ./guest.sh || exit

# The root password needs quoting.
login=$'root:a "b" $c\\d'
export ETCDCTL_{CACERT,CERT}=/etc/etcd/etcd.pem ETCDCTL_KEY=/etc/etcd/etcd.key ETCDCTL_USER=$login

migrate() { quorate migrate "$@" --endpoints https://127.0.0.1:2479; }
# An emulated machine can miss a deadline, which safely aborts the request.
move_clients() { for _ in $(seq 10); do migrate "$1" && return; done; }
preflight_code() { migrate check >/dev/null 2>&1; echo $?; }
proxy_property() { systemctl show --value --property "$1" quorate-proxy; }
refusals() { journalctl --boot --unit etcd --output cat | grep -m 1 -o 'member and proxy directories exist'; }

# Installs etcd as its package does, with mutual TLS, and an application that depends on it.
install_etcd() {
    adduser --system --group --quiet --home /var/lib/etcd etcd
    install etcd /usr/bin/
    install -m 644 etcd.service /lib/systemd/system/
    install -D -m 640 -g etcd -t /etc/etcd etcd.pem etcd.key
    printf 'ETCD_%s\n' {LISTEN,ADVERTISE}_CLIENT_URLS=https://127.0.0.1:2379 {CERT,TRUSTED_CA}_FILE=/etc/etcd/etcd.pem \
        KEY_FILE=/etc/etcd/etcd.key CLIENT_CERT_AUTH=true >/etc/default/etcd
    echo 'DAEMON_ARGS=--bcrypt-cost 4' >>/etc/default/etcd
    printf '%s\n' '[Unit]' {Requires,After}=etcd.service '[Service]' 'ExecStart=sleep infinity' \
        '[Install]' WantedBy=multi-user.target >/etc/systemd/system/application.service
    systemctl --quiet enable application
}

bootstrap_etcd() (
    unset ETCDCTL_USER
    systemctl --quiet enable --now etcd
    ctl put key etcd
    ctl user add "$login"
    ctl user grant-role root root
    ctl auth enable
)

# Configuration management removes the drop-in, and enables etcd.
rerun_playbook() {
    rm -r /etc/systemd/system/etcd.service.d
    systemctl --quiet enable etcd
}

# reboot_into FUNCTION
reboot_into() {
    printf '%s=%q\n' stage "$1" passed "$passed" failed "$failed" >progress
    systemctl reboot --force
    sleep infinity
}

# check_etcd_stayed_down STAGE
check_etcd_stayed_down() {
    await quorate value
    check "$1, Quorate serves the clients after a reboot" quorate "$(value)"
    await "member and proxy directories exist" refusals
    check "$1, etcd refuses to start" "member and proxy directories exist" "$(refusals)"
    check "$1, etcd opens no port" "" "$(ss -Hltnp | grep '"etcd"')"
    check_like "$1, etcd's data was kept" db "$(ls /var/lib/etcd/default/member/snap)"
}

prepare() {
    dpkg --install new.deb >/dev/null
    check "the proxy does not start automatically" inactive "$(proxy_property ActiveState)"
    install_etcd
    bootstrap_etcd >/dev/null

    check_like "an unreadable key is reported" "quorate cannot read .*etcd.key" "$(quorate-migrate-host evaluate 2>&1)"
    adduser --quiet quorate etcd
    succeeds quorate-migrate-host evaluate
    succeeds quorate-migrate-host prepare
    check_like "the proxy has etcd's port" "pid=$(proxy_property MainPID)," "$(ss -Hltnp 'sport = 2379')"
    check "only the unit's user can read the proxy's state" "700 quorate" "$(stat -c '%a %U' /var/lib/quorate-proxy)"
    check_like "the package cannot be removed" "refusing to remove" "$(dpkg --remove quorate 2>&1)"

    systemctl stop quorate
    kill -9 "$(proxy_property MainPID)"
    await 1 proxy_property NRestarts
    await etcd value
    check "a killed proxy restarts and serves without Quorate" "1 etcd" "$(proxy_property NRestarts) $(value)"
    succeeds quorate-migrate-host keep-etcd
    check_like "etcd has its port again" '"etcd"' "$(ss -Hltnp 'sport = 2379')"
    rm -r /var/lib/quorate
    succeeds quorate-migrate-host evaluate
    succeeds quorate-migrate-host prepare
    reboot_into cut_over
}

cut_over() {
    local before
    await 0 preflight_code
    check "etcd serves behind the proxy after a reboot" "etcd 0" "$(value) $(preflight_code)"
    exec 3<>/dev/tcp/127.0.0.1/2389
    check "the sandboxed proxy detects a client that bypasses it" 3 "$(preflight_code)"
    exec 3>&-
    succeeds move_clients cutover
    ctl put key quorate >/dev/null

    before=$(proxy_property MainPID)
    dpkg --install new.deb >/dev/null
    systemctl stop etcd
    check "the proxy survives an upgrade and a stop of etcd" "$before quorate" "$(proxy_property MainPID) $(value)"
    rerun_playbook
    reboot_into finish_live_migration
}

finish_live_migration() {
    check_etcd_stayed_down "after the cutover"
    succeeds quorate-migrate-host prepare
    await 0 preflight_code
    succeeds move_clients rollback
    check "a rollback still works, and etcd has Quorate's write" quorate "$(value)"
    succeeds move_clients cutover

    install -d -o quorate /srv/live
    succeeds quorate-migrate-host finish --backup-url /srv/live --yes
    succeeds quorate-migrate-host keep-quorate cluster.conf
    check "only Quorate starts at boot" "enabled disabled disabled" "$(systemctl is-enabled quorate quorate-proxy etcd | xargs)"
    check_like "Quorate has etcd's peer port" "pid=$(property MainPID)," "$(ss -Hltnp 'sport = 2380')"
    check_like "the cluster has a backup" "backup: up to date" "$(status_with "backup: up to date")"
    succeeds systemctl start application
    check "a unit that requires etcd starts without it" "active inactive" "$(systemctl is-active application etcd | xargs)"
    rerun_playbook
    reboot_into migrate_offline
}

migrate_offline() {
    check_etcd_stayed_down "after the live migration"
    systemctl stop etcd
    dpkg --purge quorate >/dev/null
    rm -rf /var/lib/{quorate,etcd/default} /etc/quorate{,-migration} cluster.conf
    dpkg --install new.deb >/dev/null
    systemctl reset-failed
    bootstrap_etcd >/dev/null

    install -d -o quorate /srv/offline
    succeeds quorate-migrate-host snapshot --backup-url /srv/offline
    succeeds quorate-migrate-host restore etcd.db cluster.conf
    await etcd value
    check "the restored cluster has etcd's data, and accepts writes" "etcd OK" "$(value) $(ctl put key quorate)"
    check_like "the restored cluster has a backup" "backup: up to date" "$(status_with "backup: up to date")"
    rerun_playbook
    reboot_into conclude
}

conclude() {
    check_etcd_stayed_down "after the offline migration"
    [ "$failed" -eq 0 ] || journalctl --unit 'quorate*' --unit etcd --lines 40 --output cat --no-pager
    summary
}

stage=prepare
# shellcheck source=/dev/null
[ ! -e progress ] || . ./progress
"$stage"
