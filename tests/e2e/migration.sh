#!/usr/bin/env bash
# Runs the code blocks of docs/3-run/migration.md against three etcd members with mutual TLS and authentication: a live
# migration that is canceled, one that loses Quorate, one that finishes, and the offline migration in both directions.
# The same clients run throughout the live migrations. It then recovers Quorate before and after a cutover, and finishes
# a migration that the previous release has started. Finally, it restores the database file of a killed etcd.
# It uses the etcd, etcdctl and etcdutl on the path, and a mount namespace for `quorate install`.
#
#   tests/e2e/migration.sh target/release/quorate PREVIOUS
#
# PREVIOUS is a directory with the sources of the previous release, and with its binary as `quorate`.
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -uo pipefail

[ $# -eq 2 ] || { echo "usage: $0 QUORATE PREVIOUS" >&2; exit 2; }
previous=$(realpath "$2")
program=$(realpath "$1")
cd "$(dirname "$0")/../.." || exit
# shellcheck source=tests/e2e/machines.sh
. tests/e2e/machines.sh
command -v etcdutl >/dev/null || ln -s "$(command -v etcdctl)" "$scratch/bin/etcdutl"

time_limit=1200
repository=$PWD
# The service's sandbox would hide a backup in /tmp, so `quorate install` refuses one.
backups=$(mktemp -d -p /dev/shm)
trap 'cleanup; rm -rf "$backups"' EXIT
leases_by_revision=()
page=docs/3-run/migration.md
pki=$scratch/pki
urls=https://${all//,/,https://}
# The application authenticates with its certificate, and the operator with a password that needs quoting.
application=(env -i PATH="$PATH" etcdctl --cacert "$pki/ca.pem" --cert "$pki/app.pem" --key "$pki/app.key")
password=$'a "b" $c\\d:e'

client() { "${application[@]}" --endpoints "$urls" "$@"; }
client_at() { "${application[@]}" --endpoints "https://$net$1" "${@:2}"; }
version_of() { "$@" --version | sed -n 's/^etcd Version: //p'; }

# my_service: writes one key after the other, and records those that were acknowledged.
my_service() {
    local key
    while [ -e "$scratch/go" ]; do
        key=written/$(date +%s%N)
        client put "$key" yes >/dev/null && echo "$key" >>"$scratch/acknowledged"
        sleep 1
    done
}

# The stand-ins for the programs that the packaged script and `quorate install` call.
create_stand_ins() {
    mkdir "$scratch/stand-ins"
    cd "$scratch/stand-ins" || exit
    cat >systemctl <<'EOF'
#!/bin/bash
echo "$*" >&7
read -r code output <&8
printf %b "$output"
exit "$code"
EOF
    cat >quorate <<'EOF'
#!/bin/bash
[ "$1" = install ] || exec "$BINARY" "$@"
exec unshare --mount bash -c 'mount --bind "$0" /sbin/runuser && mount --bind "$ROOT/etc" /etc && exec "$BINARY" "$@"' \
    "${0%/*}/runuser" "$@"
EOF
    printf '%s\n' '#!/bin/sh' 'shift 3' 'exec "$@"' >runuser
    printf '#!/bin/sh\necho 0\n' >id
    printf '#!/bin/sh\n' >./chown
    chmod +x ./*
    cd - >/dev/null || exit
}

quorate-migrate-host() {
    localized "$repository/packaging/quorate-migrate-host" >"$scratch/script"
    [ ! -v script_timeout ] || sed -i "s/TIMEOUT_SECONDS=.*/TIMEOUT_SECONDS=$script_timeout/" "$scratch/script"
    as_root bash "$scratch/script" "$@"
}

# as_root COMMAND...: runs it on the machine $machine. This shell owns the services, so it executes the calls of systemctl.
as_root() {
    local words script
    rm -f "$scratch"/{calls,results}
    mkfifo "$scratch"/{calls,results}
    PATH=$scratch/stand-ins:$PATH ROOT=$scratch/$machine BINARY=$scratch/bin/quorate "$@" 7>"$scratch/calls" 8<"$scratch/results" &
    script=$!
    while read -ra words <&7; do
        [ "${words[*]}" != "${failing_call:-}" ] && systemctl "${words[@]}" >"$scratch/result"
        echo "$? $(<"$scratch/result")" >&8
    done 7<"$scratch/calls" 8>"$scratch/results"
    wait "$script"
}

# refuses COMMAND PATTERN [ARGUMENT...]: the script fails on the first machine, and neither starts nor stops etcd.
refuses() {
    local machine=1 before=${running[etcd1]:-}
    cd "$scratch/1" || exit
    quorate-migrate-host "$1" "${@:3}" >"$scratch/refusal" 2>&1
    check_like "$1 is refused" "^1 .*$2" "$? $(<"$scratch/refusal")"
    cd - >/dev/null || exit
    check "the refused $1 leaves etcd alone" "$before" "${running[etcd1]:-}"
}

# section HEADING [NUMBER...]: runs these blocks of a section, or all of them.
section() {
    local directory=$scratch/$1 numbers=("${@:2}") number machine
    [ -d "$directory" ] || blocks "$page" "$1" sh "$directory"
    [ $# -gt 1 ] || mapfile -t numbers < <(find "$directory" -type f -printf '%f\n' | sort -n)
    # There is no terminal on which to confirm.
    sed -i '/--yes/! s/rollback --force/& --yes/' "$directory"/*
    for number in "${numbers[@]}"; do
        case $(head -1 "$directory/$number") in
        "# On every machine"*) for machine in 1 2 3; do on "$machine" "$directory/$number"; done ;;
        *) on 1 "$directory/$number" ;;
        esac
    done
}

# A slow disk degrades the cluster, which is irrelevant here.
normalized() { sed 's/[0-9]//g; s/revisions/revision/; s/^Degraded/Healthy/'; }

# shows NUMBER: repeats the command of a console block until it prints the documented lines.
shows() {
    local machine=1 block=$scratch/console/$1 deadline=$((SECONDS + 90)) command output missing
    command=$(localized "$block" | sed -n 's/^\$ //p')
    while [ "$SECONDS" -lt "$deadline" ]; do
        output=$(QUORATE_DATA_DIR=$scratch/1/var/lib/quorate $command 2>&1)
        missing=$(sed '1d; /^…$/d' "$block" | normalized | grep -vxFf <(normalized <<<"$output")) || break
        sleep 1
    done
    check "$command prints the documented lines: $output" "" "$missing"
}

await_preflight() { until quorate migrate check --endpoints "https://${net}1:2479" >"$scratch/preflight" 2>&1; do sleep 1; done; }

await_writes() {
    local before
    before=$(wc -l <"$scratch/acknowledged")
    until [ "$(wc -l <"$scratch/acknowledged")" -gt $((before + $1)) ]; do sleep 1; done
}

# serves STAGE PROGRAM...: the client still writes, and each original address leads to that program and to all data.
serves() {
    local address revision id
    await_writes 5
    id=$(client lease grant 3000 | cut -d' ' -f2)
    leases_by_revision[$(client put stage "$id" --lease "$id" -w fields | sed -n 's/^"Revision" : //p')]=$id
    sort "$scratch/acknowledged" >"$scratch/expected"
    for address in {1,2,3}:2379; do
        check_like "$1: $2 answers" "\"Version\" : \"$(version_of "${@:2}")\"" "$(client_at "$address" endpoint status -w fields)"
        check "$1: no acknowledged write is missing" "" \
            "$(client_at "$address" get --prefix written/ --keys-only | sort | comm -13 - "$scratch/expected")"
    done
    check "$1: discovery finds the original URLs" "$urls" "$(client member list | awk -F ', ' '{print $5}' | sort | paste -sd,)"
    check_like "$1: the first lease has its key" "keys\(\[kept\]\)" "$(client lease timetolive --keys "$lease")"
    for revision in "${!leases_by_revision[@]}"; do
        id=${leases_by_revision[revision]}
        check "$1: revision $revision exists" "$id" "$(client get stage --rev "$revision" --print-value-only)"
        check_like "$1: its lease exists" "granted with TTL\(3000s\)" "$(client lease timetolive "$id")"
    done
}

certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" \
        -keyout "$pki/$1.key" -out "$pki/$1.pem" "${@:2}" 2>/dev/null
}
issue() { certificate "$@" -CA "$pki/ca.pem" -CAkey "$pki/ca.key" -addext basicConstraints=CA:FALSE; }

# Prints the variables of the machine's etcd as lines of NAME VALUE, with the names of flags.
etcd_settings() { sed -E 's/^ETCD_([^=]*)=/\L\1\E /; :dash; s/^([^ ]*)_/\1-/; t dash' "$scratch/$machine/etc/default/etcd"; }

# Unlike a configuration file, flags must not repeat the unit's variable for the data directory.
configure_with_flags() {
    local flags
    flags=$(etcd_settings | sed '/^data-dir/d; s/ true$//; s/^/--/' | paste -sd ' ')
    echo "DAEMON_ARGS='$flags'" >"$scratch/$machine/etc/default/etcd"
}

configure_with_file() {
    local file=$scratch/$machine/etcd.yml tls='(cert-file|key-file|trusted-ca-file|client-cert-auth)'
    {
        etcd_settings | grep -Ev "^(peer-)?$tls " | sed 's/ /: /'
        echo client-transport-security: && etcd_settings | sed -nE "s/^$tls /  \1: /p"
        echo peer-transport-security: && etcd_settings | sed -nE "s/^peer-$tls /  \1: /p"
    } >"$file"
    # etcd ignores this variable beside a file, and must keep ignoring it.
    printf '%s\n' "DAEMON_ARGS='--config-file $file'" ETCD_MAX_TXN_OPS=1 >"$scratch/$machine/etc/default/etcd"
}

start_etcd() {
    local machine name url
    mkdir "$pki"
    certificate ca
    issue admin
    issue app
    for machine in 1 2 3; do
        name=${names[$machine]}
        url=https://$net$machine
        # etcd checks a peer's source address, which is 127.0.0.1 on the loopback interface.
        issue "$name" -addext "subjectAltName=IP:$net$machine,IP:127.0.0.1"
        mkdir -p "$scratch/$machine"/{etc/{default,systemd/system},var/lib/etcd}
        ln -s "$pki" "$scratch/$machine/etc/etcd"
        cp packaging/deb/default "$scratch/$machine/etc/default/quorate"
        printf 'ETCD_%s\n' "NAME=$name" "DATA_DIR=$scratch/$machine/var/lib/etcd/default" BCRYPT_COST=4 \
            {LISTEN,ADVERTISE}"_CLIENT_URLS=$url:2379" {LISTEN,INITIAL_ADVERTISE}"_PEER_URLS=$url:2380" \
            {,PEER_}{"CERT_FILE=$pki/$name.pem","KEY_FILE=$pki/$name.key","TRUSTED_CA_FILE=$pki/ca.pem",CLIENT_CERT_AUTH=true} \
            "LISTEN_METRICS_URLS=http://$net$machine:2381" \
            "INITIAL_CLUSTER=a=https://${net}1:2380,b=https://${net}2:2380,c=https://${net}3:2380" >"$scratch/$machine/etc/default/etcd"
        [ "$machine" != 2 ] || configure_with_flags
        [ "$machine" != 3 ] || configure_with_file
        systemctl start etcd
    done
    until client endpoint health >/dev/null 2>&1; do sleep 1; done
    for name in root app; do
        client user add "$name" --new-user-password "$password"
        client role add "$name"
        client user grant-role "$name" root
    done
    client auth enable
}

start_watcher() { launch watcher "${application[@]}" --endpoints "$urls" watch --prefix written/ --rev "$1"; }

# A restart of etcd 3.4 sometimes ends a watch with one of these errors, also without Quorate. This is called only after
# such restarts. The watch must survive everything else, including cutovers and rollbacks.
resume_watcher_after_etcd_restarts() {
    local key revision
    [ -v 'running[watcher]' ] && grep -q 'missing content-type\|etcdserver: no leader' "$scratch/watcher.err" || return 0
    finish watcher
    cat "$scratch/watcher" >>"$scratch/earlier-events"
    rm "$scratch"/watcher{,.err}
    key=$(grep ^written/ "$scratch/earlier-events" | tail -1)
    revision=$(client get "$key" -w fields | sed -n 's/^"ModRevision" : //p')
    start_watcher $((revision + 1))
}

start_clients() {
    local machine=1
    lease=$(client lease grant 3000 | cut -d' ' -f2)
    client put kept yes --lease "$lease" >/dev/null
    touch "$scratch"/{acknowledged,earlier-events}
    systemctl start my-service
    start_watcher 1
    launch holder "${application[@]}" --endpoints "$urls" lock --ttl 30 mutex
    serves "at first" etcd
}

forget_quorate() {
    local machine
    rm -rf "$scratch"/[123]/{var/lib/quorate,etc/quorate,cluster.conf} "${backups:?}"/*
    for machine in 1 2 3; do cp packaging/deb/default "$scratch/$machine/etc/default/quorate"; done
}

# Reboots the second machine without etcd's drop-in, and lets etcd start before anything else.
etcd_cannot_return() {
    local machine=2 service services=()
    rm "$scratch/2/etc/systemd/system/etcd.service.d"/*
    for service in quorate-proxy quorate; do
        ! is_running "$service$machine" || services+=("$service")
        systemctl stop "$service"
    done
    systemctl restart etcd
    while is_running etcd2 && ! client_at 2:2379 endpoint status >/dev/null 2>&1; do sleep 1; done
    check_like "$1: etcd does not start without its drop-in" "member and proxy directories exist" "$(<"$scratch/etcd2.err")"
    systemctl stop etcd
    for service in "${services[@]}"; do systemctl start "$service"; done
    until client_at 2:2379 endpoint health >/dev/null 2>&1; do sleep 1; done
}

backed_up_revision() {
    quorate backup list "$backups" --key-file "$scratch/1/cluster.conf" --output json | grep -o '"revision": *[0-9]*' |
        tr -dc '0-9\n' | sort -n | tail -1
}

# is_recommended STAGE: the cluster has a cluster file, etcd's ports and a backup, and repairs a replaced machine.
is_recommended() {
    local machine=3 revision
    until quorate status --data-dir "$scratch/1/var/lib/quorate" >/dev/null 2>&1; do sleep 1; done
    check "$1: the members have etcd's peer URLs" "${urls//:2379/:2380}" \
        "$(client member list | awk -F ', ' '{print $4}' | sort | paste -sd,)"
    revision=$(client put backed-up yes -w fields | sed -n 's/^"Revision" : //p')
    until [ "$(backed_up_revision)" -ge "$revision" ] 2>/dev/null; do sleep 1; done
    check_like "$1: the backup is encrypted" "encrypted" "$(quorate backup verify "$backups" 2>&1)"

    # The new machine has only the certificates, and the variables that name them.
    finish quorate3 KILL
    rm -r "$scratch"/3/{var/lib/quorate,etc/quorate}
    grep -E '^ETCD_(NAME|.*_FILE|.*_AUTH)=' "$scratch/3/etc/default/quorate" >"$scratch/variables"
    grep -v ^ETCD_TRUSTED "$scratch/variables" >"$scratch/3/etc/default/quorate"
    as_root quorate install "$scratch/3/cluster.conf" >"$scratch/installation" 2>&1
    check_like "$1: a machine that would admit any client is refused" "no --trusted-ca-file" "$(<"$scratch/installation")"
    cp "$scratch/variables" "$scratch/3/etc/default/quorate"
    rm -rf "$scratch/other"
    quorate init "a=${net}1" "b=${net}2" "c=${net}3" --{client,peer}-tls=mutual --output-dir "$scratch/other" >/dev/null
    as_root quorate install "$scratch/other/cluster.conf" >"$scratch/installation" 2>&1
    check_like "$1: a second cluster file is refused" "another secret" "$(<"$scratch/installation")"
    as_root quorate install "$scratch/3/cluster.conf" >"$scratch/installation" 2>&1
    check_like "$1: the new machine installs the file" "^0 " "$? $(<"$scratch/installation")"
    until quorate status --data-dir "$scratch/3/var/lib/quorate" >/dev/null 2>&1; do sleep 1; done
    serves "$1, with a replaced machine" quorate start
}

evaluate_and_prepare() {
    forget_quorate
    section "Live migration" 1
    shows 1
    check_like "the replica refuses writes" "read-only" "$(client_at 1:2479 put stray yes 2>&1)"
    section "Live migration" 2
    shows 2
    serves "behind the proxies" etcd
    resume_watcher_after_etcd_restarts
}

cancel() {
    section "Canceling a live migration"
    serves "after canceling" etcd
    resume_watcher_after_etcd_restarts
    check "canceling leaves no settings behind" "" "$(grep -rl '^[^#]' "$scratch"/[123]/etc | grep -v default/etcd)"
}

canceled_evaluation() {
    local machine=3 before=${running[etcd1]}
    refuses prepare "no migration is in progress"
    ETCDCTL_USER=root:wrong refuses evaluate "cannot use etcd"
    section "Live migration" 1 1
    shows 1
    machine=1 systemctl stop quorate
    script_timeout=2 refuses prepare "did not register"
    machine=1 systemctl start quorate
    systemctl stop etcd
    refuses prepare "could cause quorum loss"
    systemctl start etcd
    cancel
    check "an evaluation never restarts etcd" "$before" "${running[etcd1]}"
    refuses evaluate "must start empty"
}

lost_quorate() {
    local machine
    evaluate_and_prepare
    for machine in 1 2 3; do finish "quorate$machine" KILL; done
    serves "without the replica" etcd
    for machine in 1 2 3; do systemctl start quorate; done
    await_preflight
    section "Live migration" 3
    serves "before Quorate is lost" quorate start

    # A forced rollback loses unreplicated writes, so the writer is suspended until there are none.
    kill -STOP "${running[my-service]}"
    while pgrep --parent "${running[my-service]}" --runstates R,S,D >/dev/null; do sleep 1; done
    client put replicated yes >/dev/null
    await yes client_at 101:2389 --insecure-skip-tls-verify get replicated --print-value-only
    for machine in 1 2 3; do finish "quorate$machine" KILL; done
    kill -CONT "${running[my-service]}"
    section "Troubleshooting a live migration" 1
    serves "after the forced rollback" etcd
    check "the watch has survived" "" "$(grep canceled "$scratch/watcher.err")"
    cancel
}

# The script fails after it has retired etcd, and before it has stopped the proxy.
interrupt_keep_quorate() {
    local machine=1 failing_call="--quiet disable --now quorate-proxy"
    quorate-migrate-host keep-quorate "$scratch/1/cluster.conf" >/dev/null 2>&1
    check "keep-quorate is interrupted" "1 " "$? ${running[etcd1]:-}"
}

responding_members() { quorate status --data-dir "$scratch/1/var/lib/quorate" -w json | grep -c '"version": "'; }

finished_migration() {
    evaluate_and_prepare
    section "Live migration" 3 2
    serves "after the cutover" quorate start
    refuses keep-etcd "the clients are using Quorate"
    refuses keep-quorate "cannot confirm that the migration has ended"
    etcd_cannot_return "after the cutover"
    serves "after the reboot" quorate start
    section "Live migration" 2

    client_at 101:2389 --insecure-skip-tls-verify put stray yes >/dev/null
    until [[ $(quorate status --data-dir "$scratch/1/var/lib/quorate" -w json) == *migration_diverged* ]]; do sleep 1; done
    section "Troubleshooting a live migration" 2 3 4
    await_preflight
    section "Live migration" 4
    serves "after the rollback" etcd
    refuses finish "etcd serves the clients" --yes
    check "a refused finish creates no file" "" "$(find "$scratch/1" -name cluster.conf)"
    section "Live migration" 3
    refuses finish "/missing" --backup-url /missing --yes
    await_preflight
    section "Live migration" 5 5
    refuses keep-quorate "does not exist" missing.conf
    interrupt_keep_quorate
    refuses keep-etcd "repeat .quorate-migrate-host keep-quorate"
    on 1 "$scratch/Live migration/6"
    await 3 responding_members
    check "status finds the members that have not moved yet" 3 "$(responding_members)"
    section "Live migration" 6
    serves "after finishing" quorate start
    etcd_cannot_return "after finishing"
    is_recommended "after finishing"
}

seen_events() { grep -h ^written/ "$scratch"/{earlier-events,watcher} | sort; }
missed_events() { seen_events | comm -13 - "$scratch/expected"; }

check_connected_clients() {
    await "" missed_events
    check "the watcher has seen every write $(<"$scratch/watcher.err")" "" "$(missed_events)"
    check "it has seen none twice" "" "$(seen_events | uniq -d)"
    check_like "the lock is still held" "^$(head -1 "$scratch/holder") mutex/" "$(client get --prefix mutex --keys-only) $(<"$scratch/holder")"
    finish watcher TERM
    finish holder TERM
}

offline_migrations() {
    local machine=1
    section "From Quorate to etcd"
    serves "after the offline migration to etcd" etcd

    forget_quorate
    section "From etcd to Quorate" 1 2
    client put after-the-snapshot yes >/dev/null
    client_at 1:2379 get any >/dev/null
    cd "$scratch/1" || exit
    quorate-migrate-host restore etcd.db cluster.conf >"$scratch/refusal" 2>&1
    check_like "an outdated snapshot is refused" "^1 .*etcd was started again" "$? $(<"$scratch/refusal")"
    cd - >/dev/null || exit
    until client endpoint health >/dev/null 2>&1; do sleep 1; done

    section "From etcd to Quorate" 2 3 4
    section "Canceling a live migration"
    systemctl start my-service
    serves "after the offline migration was canceled" etcd

    forget_quorate
    section "From etcd to Quorate"
    serves "after the offline migration to Quorate" quorate start
    refuses keep-etcd "Quorate has writes that etcd lacks"
    etcd_cannot_return "after the offline migration"
    is_recommended "after the offline migration"
}

recover_quorate() {
    local data=$scratch/1/var/lib/quorate
    client_at 1:2379 snapshot save "$scratch/recovery.db" >/dev/null 2>&1
    quorate recover --data-dir "$data" --keep "$scratch/recovery.db" --yes >"$scratch/recovery" 2>&1
    check_like "Quorate is recovered" "^0 " "$? $(<"$scratch/recovery")"
    until [[ $(quorate status --data-dir "$data" -w json) == *migration_skipped* ]]; do sleep 1; done
    until quorate ctl --endpoints "${urls//:2379/:2479}" endpoint health >/dev/null 2>&1; do sleep 1; done
}

return_to_etcd() {
    rm -r "$scratch"/[123]/{var/lib/etcd/default.old,quorate.db}
    section "From Quorate to etcd"
}

recovered_quorate() {
    local machine=1
    return_to_etcd
    evaluate_and_prepare
    recover_quorate
    refuses keep-quorate "etcd serves the clients"
    cancel

    evaluate_and_prepare
    section "Live migration" 3
    systemctl stop my-service
    recover_quorate
    # A recovery compacts the history.
    leases_by_revision=()
    systemctl start my-service
    serves "after the recovery" quorate start
    section "Live migration" 5 6
    serves "after finishing the recovered migration" quorate start
}

# The survivor finishes the migration alone, and the other machines then rejoin with the cluster file.
lost_quorum() {
    local machine=1
    return_to_etcd
    evaluate_and_prepare
    section "Live migration" 3
    systemctl stop my-service
    client_at 1:2379 get any >/dev/null
    for machine in 2 3; do
        finish "quorate$machine" KILL
        rm -r "$scratch/$machine/var/lib/quorate"
    done
    quorate recover --data-dir "$scratch/1/var/lib/quorate" --yes >"$scratch/recovery" 2>&1
    check_like "the survivor is recovered" "^0 " "$? $(<"$scratch/recovery")"
    leases_by_revision=()
    until client_at 1:2379 endpoint health >/dev/null 2>&1; do sleep 1; done
    systemctl start my-service
    section "Live migration" 5 6
    until client endpoint health >/dev/null 2>&1; do sleep 1; done
    serves "after finishing with one survivor" quorate start
    is_recommended "after finishing with one survivor"
}

# The package is upgraded after the cutover, which leaves the members and proxies running.
previous_release() {
    local machine
    return_to_etcd
    ln -sf "$previous/quorate" "$scratch/bin/quorate"
    # That release supports only variables.
    for machine in 2 3; do
        sed "s/=a$/=${names[$machine]}/; s#/a\\.#/${names[$machine]}.#; s#/1/var#/$machine/var#; /INITIAL_CLUSTER/! s/${net}1:/$net$machine:/" \
            "$scratch/1/etc/default/etcd" >"$scratch/$machine/etc/default/etcd"
        systemctl restart etcd
        until client endpoint health >/dev/null 2>&1; do sleep 1; done
    done
    rm -rf "$scratch"/[123]/etc/quorate-migration
    repository=$previous evaluate_and_prepare
    section "Live migration" 3
    ln -sf "$program" "$scratch/bin/quorate"
    section "Live migration" 4
    serves "after rolling back the previous release's cutover" etcd
    section "Live migration" 3 5 6
    serves "after finishing the previous release's migration" quorate start
    etcd_cannot_return "after finishing the previous release's migration"
    is_recommended "after finishing the previous release's migration"
    systemctl stop my-service
    for machine in 1 2 3; do finish "quorate$machine" KILL; done
}

# lone_etcd FLAG...: starts an etcd of one member, and waits for it.
lone_etcd() {
    launch lone etcd --data-dir "$scratch/lone.etcd" --{listen,advertise}-client-urls="http://${net}4:2379" \
        --{listen,initial-advertise}-peer-urls="http://${net}4:2380" --initial-cluster "default=http://${net}4:2380" "$@"
    until etcdctl endpoint health >/dev/null 2>&1; do sleep 1; done
}

restore() { quorate snapshot restore "$1" --data-dir "$scratch/$2" --skip-hash-check --bump-revision 0 2>&1; }

after_a_crash() {
    local n db=$scratch/lone.etcd/member/snap/db
    unset ETCDCTL_{CACERT,CERT,KEY,USER}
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

blocks "$page" "Before you begin" sh "$scratch/shell"
blocks "$page" "Live migration" console "$scratch/console"
sed -i "s/PASSWORD/\$password/" "$scratch/shell/1"
create_stand_ins
start_etcd >/dev/null
on 1 /dev/null
start_clients
canceled_evaluation
lost_quorate
finished_migration
check_connected_clients
offline_migrations
recovered_quorate
lost_quorum
previous_release
after_a_crash
summary
