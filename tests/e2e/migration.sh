#!/usr/bin/env bash
# Follows docs/3-run/migration.md with a real etcd: three members and a client that writes all the time move to Quorate and
# back, first through backups and then side by side. Then an etcd that was killed moves.
# It uses the etcd, etcdctl and etcdutl on the path.
#
#   tests/e2e/migration.sh target/release/quorate
#
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -uo pipefail

[ $# -eq 1 ] || { echo "usage: $0 QUORATE" >&2; exit 2; }
program=$(realpath "$1")
cd "$(dirname "$0")/../.." || exit
# shellcheck source=tests/e2e/machines.sh
. tests/e2e/machines.sh
command -v etcdutl >/dev/null || ln -s "$(command -v etcdctl)" "$scratch/bin/etcdutl"

client() { etcdctl --endpoints "$endpoints" "$@"; }
read_settings() { endpoints=$(<"$scratch/1/etc/default/my-service"); }

# my_service: writes one key after the other, and notes those that were acknowledged.
my_service() {
    local key
    unset ETCDCTL_ENDPOINTS
    read_settings
    while [ -e "$scratch/go" ]; do
        key=written/$(date +%s%N)
        client put "$key" yes >/dev/null && echo "$key" >>"$scratch/acknowledged"
    done
}

# section HEADING [COMMAND]: runs the blocks of a section, and the command after each, with the block's file.
section() {
    local steps number step machine
    blocks docs/3-run/migration.md "$1" sh "$scratch/$1"
    steps=("$scratch/$1"/*)
    for number in $(seq ${#steps[@]}); do
        step=$scratch/$1/$number
        case $(head -1 "$step") in
        "# On every member"*) for machine in 1 2 3; do on "$machine" "$step"; done ;;
        *) on 1 "$step" ;;
        esac
        "${2:-true}" "$step"
    done
}

await_writes() {
    local before
    before=$(wc -l <"$scratch/acknowledged")
    until [ "$(wc -l <"$scratch/acknowledged")" -gt $((before + $1)) ]; do sleep 1; done
}

# serves NAME VERSION [PORT]: the client goes on writing, and every member is of that program and has all that was acknowledged.
serves() {
    local machine port=${3:-2379}
    await_writes 5
    sort "$scratch/acknowledged" >"$scratch/expected"
    for machine in 1 2 3; do
        set -- "$1" "$2" --endpoints "$net$machine:$port"
        check_like "$1 answers" "\"Version\" : \"$2\"" "$(etcdctl "${@:3}" endpoint status -w fields)"
        check "$1 has every acknowledged write" "" \
            "$(etcdctl "${@:3}" get --prefix written/ --keys-only | sort | comm -13 - "$scratch/expected")"
    done
    check "$1 has the history" $'kept\nold' "$(etcdctl "${@:3}" get kept --rev 2)"
    check_like "$1 has the lease" "keys\(\[kept\]\)" "$(etcdctl "${@:3}" lease timetolive --keys "$lease")"
}

version_of() { "$@" --version | sed -n 's/^etcd Version: //p'; }

there_and_back() {
    local machine url
    blocks docs/3-run/migration.md "Before you begin" sh "$scratch/shell"
    for machine in 1 2 3; do
        url=http://$net$machine
        mkdir -p "$scratch/$machine"/{etc/default,var/lib/etcd}
        printf 'ETCD_%s\n' "NAME=${names[$machine]}" "DATA_DIR=$scratch/$machine/var/lib/etcd/default" \
            {LISTEN,ADVERTISE}"_CLIENT_URLS=$url:2379" {LISTEN,INITIAL_ADVERTISE}"_PEER_URLS=$url:2380" \
            "INITIAL_CLUSTER=a=http://${net}1:2380,b=http://${net}2:2380,c=http://${net}3:2380" >"$scratch/$machine/etc/default/etcd"
        systemctl enable etcd
    done
    until etcdctl --endpoints "$all" endpoint health >/dev/null 2>&1; do sleep 1; done
    lease=$(etcdctl --endpoints "$all" lease grant 3000 | cut -d' ' -f2)
    etcdctl --endpoints "$all" put kept old >/dev/null
    etcdctl --endpoints "$all" put kept new --lease "$lease" >/dev/null
    echo "$all" >"$scratch/1/etc/default/my-service"
    touch "$scratch/acknowledged"
    systemctl start my-service
    serves "etcd, at first" "$(version_of etcd)"
    section "From etcd to Quorate"
    serves Quorate "$(version_of quorate start)"
    section "From Quorate to etcd"
    serves "etcd, at last" "$(version_of etcd)"
}

# after_block FILE: the client still writes, and replaces the key `block` under a new lease. After a switch, etcd must get that too.
after_block() {
    local id
    await_writes 1
    read_settings
    id=$(client lease grant 3000 | cut -d' ' -f2)
    leases_by_revision[$(client put block "$id" --lease "$id" -w fields | sed -n 's/^"Revision" : //p')]=$id
    grep -q '^follow switch' "$1" || return 0
    serves "Quorate, through the relays" "$(version_of quorate start)" 2579
    set -- etcdctl --endpoints "$all" --user quorate-follower:quorate-follower get block --print-value-only
    await "$id" "$@"
    check "etcd stays current" "$id" "$("$@")"
    check_like "etcd refuses clients" "user name is empty" "$(etcdctl --endpoints "$all" put stray yes 2>&1)"
}

side_by_side() {
    local machine=1 revision id leases_by_revision=()
    rm -r "$scratch"/[123]/var/lib/quorate
    section "Live migration" after_block
    serves "Quorate, alone" "$(version_of quorate start)" 2479
    for revision in "${!leases_by_revision[@]}"; do
        id=${leases_by_revision[revision]}
        check "Quorate has the revision $revision" "$id" "$(client get block --rev "$revision" --print-value-only)"
        check_like "Quorate has its lease" "granted with TTL\(3000s\)" "$(client lease timetolive "$id")"
    done
    systemctl stop my-service
    for machine in 1 2 3; do finish "quorate$machine" KILL; done
}

# lone_etcd FLAG...: starts an etcd of one member, and waits for it.
lone_etcd() {
    launch lone etcd --data-dir "$scratch/lone.etcd" --{listen,advertise}-client-urls="http://${net}4:2379" \
        --{listen,initial-advertise}-peer-urls="http://${net}4:2380" --initial-cluster "default=http://${net}4:2380" "$@"
    until etcdctl endpoint health >/dev/null 2>&1; do sleep 1; done
}

restore() { quorate snapshot restore "$1" --data-dir "$scratch/$2" --skip-hash-check 2>&1; }

after_a_crash() {
    local n db=$scratch/lone.etcd/member/snap/db
    export ETCDCTL_ENDPOINTS=${net}4:2379
    # So the file is behind for certain, not by luck.
    lone_etcd --backend-batch-interval 1h
    for n in 1 2 3; do etcdctl put "k$n" v >/dev/null; done
    check_like "the file of a running etcd is refused" "in use by a running etcd" "$(restore "$db" none)"
    finish lone KILL
    check_like "the file of a killed etcd is refused" "may be missing the last 3 writes.*etcdctl snapshot save" "$(restore "$db" none)"
    check_like "its status says so too" "may be missing the last 3 writes" "$(quorate snapshot status "$db" 2>&1)"
    check_like "its directory is no backup" "is a directory.*etcdctl snapshot save" "$(restore "$scratch/lone.etcd" none)"
    check_like "no node starts in it" "appears to be an etcd data directory.*etcdctl snapshot save" \
        "$(quorate start --data-dir "$scratch/lone.etcd" --listen-{client,peer}-urls="http://${net}5:0" 2>&1)"
    check "nothing was made" "" "$(ls -d "$scratch"/none* 2>/dev/null)"
    cp "$db" "$scratch/copy.db"
    check_like "a copy is restored with a warning" "most recent acknowledged writes are missing.*0 keys" "$(restore "$scratch/copy.db" of-copy)"
    lone_etcd
    etcdctl snapshot save "$scratch/lone.db" >/dev/null 2>&1
    check_like "the advice brings all writes" "^Restored member.*3 keys at revision 4" "$(restore "$scratch/lone.db" of-backup)"
    etcdctl put k4 v >/dev/null
    etcdctl lease grant 3000 >/dev/null
    finish lone TERM
    check_like "after an orderly stop the file has all" "contains all writes.*4 keys at revision 5" "$(restore "$db" of-file)"
}

there_and_back
side_by_side
after_a_crash
summary
