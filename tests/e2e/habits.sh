#!/usr/bin/env bash
# Scripts and settings that were made for etcd either work, or fail at once with the cure:
#
#   tests/e2e/habits.sh target/release/quorate
set -uo pipefail
quorate=$(realpath "${1:?usage: $0 QUORATE}")
# shellcheck source=tests/e2e/lib.sh
. "$(dirname "$0")/lib.sh"
golden=$(realpath "$(dirname "$0")/../../crates/server/tests/golden/guard-v1.txt")
cd "$scratch" || exit 2
net=127.0.93
scheme=http
# Permissions count for root too.
unprivileged=()
[ $EUID != 0 ] || unprivileged=(setpriv "--bounding-set=-dac_override,-dac_read_search" --inh-caps=-all)

# start N FLAG...: starts the member nN on the directory N.data.
start() {
    launch "n$1" "${unprivileged[@]}" "$quorate" start --name "n$1" --data-dir "$1.data" --listen-client-urls "http://$net.$1:2379" \
        --listen-peer-urls "$scheme://$net.$1:2380" "${@:2}"
}

ctl() { "$quorate" ctl --endpoints "$net.$1:2379" "${@:2}" 2>&1; }

# prints NAME EXPECTED COMMAND...: the command comes to print that.
prints() {
    await "${@:2}"
    check "$1" "$2" "$("${@:3}")"
}

state() { if grep -q 'ready to serve' "n$1.err"; then echo serves; elif ! kill -0 "${running[n$1]}" 2>/dev/null; then echo ended; fi; }
has_state() { [ -n "$(state "$1")" ] && echo yes; }

# serves NAME VALUE FLAG...: n1 starts with that value.
serves() {
    start 1 "${@:3}"
    await yes has_state 1
    check "$1" "serves $2" "$(state 1) $(ctl 1 get key --print-value-only)"
}

# refuses NAME PATTERN FLAG...: n1 ends at its start, with that error.
refuses() {
    start 1 "${@:3}"
    await yes has_state 1
    check_like "$1" "^ended .*$2" "$(state 1) $(tail -n 1 n1.err)"
    finish n1 KILL
}

# Release 0.2.0 has a plain file without a token.
as_released() { rm -r 1.data/member && echo "This is a data directory of Quorate." >1.data/member; }

# overwritten: an older copy is written into the files of a running member.
overwritten() {
    rm -rf ./*.data
    serves "a member to copy" ""
    finish n1 TERM
    cp -a 1.data older.data
    serves "a member to overwrite" ""
    cp -a older.data/. 1.data
    prints "an overwritten member stops" "overwritten with an older copy" grep -om1 "overwritten with an older copy" n1.err
    finish n1 KILL
    rm -rf ./*.data
}

# restores FLAG...: the ways in which guides restore and wipe etcd.
restores() {
    local part
    rm -rf ./*.data backup.db
    serves "a new member" "" "$@"
    ctl 1 put key old >/dev/null
    ctl 1 snapshot save backup.db >/dev/null
    tar -C 1.data -cf member.tar member
    ctl 1 put key new >/dev/null
    finish n1 TERM
    cp -r 1.data whole.data
    "$quorate" snapshot restore backup.db --data-dir restored.data --name n1 --initial-cluster "n1=http://$net.1:2380" \
        --initial-advertise-peer-urls "http://$net.1:2380" >/dev/null

    chmod 0 1.data/member
    refuses "member cannot be read" "unreadable files owned by another user" "$@"
    chmod 700 1.data/member
    check "a copy of the database fails" 1 "$(cp 1.data/member/snap/db copy.db 2>/dev/null; echo $?)"
    cp backup.db 1.data/member/snap/db
    refuses "a backup is copied over the database" "contains etcd data files.*quorate snapshot restore" "$@"
    for part in '/*' /wal '/wal/*.wal' /snap '/snap/*' /snap/db ''; do
        # shellcheck disable=SC2086 # The part is a pattern.
        rm -r 1.data && cp -r whole.data 1.data && rm -rf 1.data/member$part
        refuses "member$part is deleted" "was partly or completely deleted.*To wipe this member, move the entire data directory away" "$@"
    done
    tar -C 1.data -xf member.tar
    refuses "member comes from a tar" "was replaced.*quorate snapshot restore" "$@"
    rm -r 1.data/member && mkdir -p 1.data/member/{snap,wal} && cp backup.db 1.data/member/snap/db
    refuses "member comes from etcdutl" "contains etcd data files" "$@"
    rm -rf 1.data/{member,GUARD}
    serves "the cure keeps the data" new "$@"
    cp -r restored.data/member 1.data
    finish n1 TERM
    refuses "member comes from a restore, before the stop" "was replaced" "$@"
    rm -r 1.data/* && tar -C 1.data -xf member.tar
    refuses "member is alone" "exists without the matching GUARD" "$@"
    as_released
    refuses "member of release 0.2.0 is alone" "exists without the matching GUARD" "$@"

    rm -r 1.data && mv whole.data 1.data
    serves "a copy of the whole directory" new "$@"
    find 1.data -name '*.wal' -delete
    finish n1 TERM
    serves "a cleanup job has deleted *.wal" new "$@"
    finish n1 KILL
    # A crash while the markers are written leaves GUARD empty.
    : >1.data/GUARD && rm -r 1.data/member/wal
    serves "a crash has left half of member" new "$@"
    finish n1 KILL
    as_released && rm 1.data/GUARD
    tar -C 1.data -cf released.tar member
    serves "release 0.2.0 has run in between" new "$@"
    tar -C 1.data -cf member.tar member
    finish n1 KILL
    tar -C 1.data -xf member.tar
    refuses "member comes from a tar of the run that crashed" "was replaced" "$@"
    rm -r 1.data/member && tar -C 1.data -xf released.tar
    refuses "member comes from a tar of release 0.2.0" "was replaced" "$@"
    tar -C 1.data -xf member.tar
    cp "$golden" 1.data/GUARD
    refuses "a token in the first format is read" "was replaced" "$@"
    sed -i 's/^token [^ ]*/token 1/' 1.data/GUARD
    serves "a damaged token" new "$@"
    finish n1 KILL
    rm -r 1.data && mv restored.data 1.data
    serves "the whole restored directory" old "$@"
    finish n1 KILL
}

# Scripts raise NOSPACE to stop writes, also right after a start.
alarm_by_hand() {
    local id
    serves "a member without an alarm" old
    id=$(ctl 1 get key -w fields | sed -n 's/^"MemberID" : //p')
    curl -so /dev/null "$net.1:2379/v3/maintenance/alarm" -d "{\"action\": \"ACTIVATE\", \"alarm\": \"NOSPACE\", \"memberID\": \"$id\"}"
    # The member looks at its space once a second.
    sleep 2
    check_like "an alarm that was raised by hand stays" NOSPACE "$(ctl 1 alarm list)"
    ctl 1 alarm disarm >/dev/null
    finish n1 TERM
}

members_files() {
    local encoding
    for encoding in UTF-8 UTF-16LE UTF-16BE; do
        printf '\xef\xbb\xbfn1 = "http://%s.1:2380"\r\n' $net | iconv -f UTF-8 -t $encoding >members
        serves "a members file in $encoding" old --members-file members
        finish n1 KILL
    done
    echo "n1=$net.1:2380,n2=$net.2:2380,n3=$net.3:2380" >members
    start 1 --members-file members --election-timeout 50000
    await 1 grep -c "opened data directory" n1.err
    sleep 1
    check "a log of one member waits for the others in the list" 0 "$(leads 1)"
    finish n1 KILL
    echo "n1=https://$net.1:2380" >members
    refuses "https:// without TLS" "peer TLS is not configured on this member" --members-file members
}

# issue NAME PURPOSE SAN: a certificate for one day.
issue() {
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=peer -keyout "$1.key" |
        openssl x509 -req -CA ca.pem -CAkey ca.key -days 1 -out "$1.pem" \
            -extfile <(printf 'extendedKeyUsage=%s\nsubjectAltName=%s\n' "$2" "$3")
} 2>>openssl.log

start_secured() {
    start "$1" --peer-trusted-ca-file ca.pem --peer-cert-file "server$1.pem" --peer-key-file "server$1.key" \
        --peer-client-cert-file "client$1.pem" --peer-client-key-file "client$1.key" "${@:2}"
}

leads() { curl -s "$net.$1:2379/metrics" | sed -n 's/^etcd_server_is_leader //p'; }

# three_members FLAG...: each has one certificate as a server and another as a client, and a priority.
three_members() {
    local n
    rm -rf ./*.data
    for n in 1 2 3; do start_secured $n --leader-priority $n "$@"; done
    prints "the highest priority leads" 1 leads 3
    prints "a write with separate client certificates" OK ctl 1 put key value
    check "a new certificate of one day is no trouble" "" "$(grep -hE 'expires soon|certificate_ending' n?.err)"
    finish n3 KILL
    prints "the next priority takes over" 1 leads 2
    start_secured 3 --leader-priority 3 "$@"
    prints "the leadership comes back" 1 leads 3
    if [ "$1" = --members-file ]; then
        finish n3 KILL
        rm -r 3.data
        start_secured 3 --leader-priority 3 "$@"
        prints "a healed member gets its priority again" 1 leads 3
    fi
    finish n3 TERM
    start_secured 3 "$@"
    prints "the priority goes with its flag" priority=0 grep -o priority=0 n3.err
    for n in 1 2 3; do finish n$n KILL; done
}

certificates() {
    local n scheme=https cluster=n1=https://$net.1:2380,n2=https://$net.2:2380,n3=https://$net.3:2380
    local flags=(--peer-trusted-ca-file ca.pem --peer-cert-file server1.pem --peer-key-file server1.key)
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -keyout ca.key -out ca.pem 2>>openssl.log
    for n in 1 2 3; do issue server$n serverAuth IP:$net.$n && issue client$n clientAuth IP:$net.$n; done
    echo "$cluster" >members
    three_members --members-file members
    for n in 1 2 3; do issue client$n clientAuth DNS:any; done
    three_members --initial-cluster "$cluster" --peer-cert-allowed-cn peer
    refuses "a certificate for servers alone" --peer-client-cert-file "${flags[@]}" --members-file members
    refuses "a client certificate without the host" --peer-cert-allowed-cn "${flags[@]}" --initial-cluster "$cluster" \
        --peer-client-cert-file client1.pem --peer-client-key-file client1.key
}

serves "a cluster of one waits for no election" "" --election-timeout 50000
finish n1 KILL
overwritten
restores
echo "n1=$net.1:2380" >members
restores --members-file members
alarm_by_hand
members_files
certificates
summary
