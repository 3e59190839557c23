#!/usr/bin/env bash
# Stages incidents in managed and unmanaged clusters, and resolves them with the commands in released-runbook.md.
# tests/recovery covers `quorate recover`.
#
#   tests/e2e/recovery.sh target/release/quorate
set -uo pipefail
program=$(realpath "${1:?usage: $0 QUORATE}")
cd "$(dirname "$0")/../.." || exit
# shellcheck source=tests/e2e/machines.sh
. tests/e2e/machines.sh

for section in "shell:Before you begin" "one:Replacing a failed member" "majority:Quorum loss" "restore:Restoring a backup" \
    "only:Corruption in a single-member cluster" "password:Lost root password"; do
    blocks tests/e2e/released-runbook.md "${section#*:}" sh "$scratch/${section%%:*}"
done
blocks docs/3-run/disaster-recovery.md "Disk full or quota exceeded" sh "$scratch/space"

ctl() { quorate ctl --endpoints "$net$1:2379" "${@:2}" 2>&1; }
on_all() { for machine in "${machines[@]}"; do on "$machine" "$scratch/$1"; done; }
voters() { ctl "$1" member list | grep -c ', started, .*false$'; }
is_archived() { quorate backup list "$scratch/backups" 2>/dev/null | grep -q " to $1 "; }
revision() { ctl 1 get any -w fields | sed -n 's/^"Revision" : //p'; }

lose() {
    for machine; do
        [ ! -v "running[quorate$machine]" ] || finish "quorate$machine" KILL
        rm -rf "$scratch/$machine/var/lib/quorate"
    done
}

# begin SIZE SETTING...: starts a new cluster. @ in a setting stands for the machine's folder.
begin() {
    lose 1 2 3
    SECONDS=0 written=
    mapfile -t machines < <(seq "$1")
    for machine in "${machines[@]}"; do
        mkdir -p "$scratch/$machine"/{etc/{default,quorate},var/lib}
        printf %s "$cluster" >"$scratch/$machine/etc/quorate/members"
        printf 'QUORATE_%s\n' "NAME=${names[$machine]}" "LISTEN_CLIENT_URLS=http://$net$machine:2379" \
            "LISTEN_PEER_URLS=http://$net$machine:2380" "${@:2}" | sed "s#@#$scratch/$machine#" >"$scratch/$machine/etc/default/quorate"
        systemctl start quorate
    done
    is_well "a new cluster"
}

# is_well NAME: all members vote, and have the last write. Then it makes the next one, and waits until all have that.
is_well() {
    for machine in "${machines[@]}"; do
        until [ "$(voters "$machine")" = ${#machines[@]} ] && ctl "$machine" endpoint health >/dev/null; do sleep 1; done
        check "$1: ${names[$machine]} has the last write" "$written" "$(ctl "$machine" get key --print-value-only)"
    done
    written=$1
    check "$1: a write" OK "$(ctl 1 put key "$written")"
    for machine in "${machines[@]}"; do await "$written" ctl "$machine" get key --print-value-only; done
}

# restore_from WORDS BLOCK MACHINE...: restores that backup, by that block of the runbook on these machines.
restore_from() {
    sed "s#snapshot restore backup.db#$1#" "$scratch/restore/1" >"$scratch/restore/named"
    on_all restore/named
    on 1 "$scratch/restore/2"
    on_all restore/3
    for machine in "${@:3}"; do on "$machine" "$scratch/restore/$2"; done
    on_all restore/6
}

by_hand() {
    begin 3 "INITIAL_CLUSTER=$cluster" QUOTA_BACKEND_BYTES=1000000
    finish quorate3 KILL
    # The command takes the place of its shell, so that `cleanup` can end it.
    sed -i 's/quorate member/exec &/' "$scratch/one/2"
    launch replace on 3 "$scratch/one/2"
    until grep -qs "waiting for the new member to start" "$scratch/step.log"; do sleep 1; done
    machine=3 && systemctl start quorate
    is_well "one member is lost"
    finish replace
    check "the replacement ends" 0 $?

    for _ in $(seq 20); do answer=$(ctl 1 put large "$(printf '%0100000d' 0)"); done
    check_like "the history fills the quota" "database space exceeded" "$answer"
    on 1 "$scratch/space/1"
    is_well "no space is left"

    { ctl 1 user add root:forgotten && ctl 1 user grant-role root root && ctl 1 auth enable; } >/dev/null
    # The package does not make this folder.
    rm -r "$scratch/2/etc/quorate"
    PASSWORD=new on 2 "$scratch/password/1"
    check_like "the old password is gone" "authentication failed" "$(ctl 1 --user root:forgotten get key)"
    check "the new password works" "Authentication Disabled" "$(ctl 1 --user root:new auth disable)"
    is_well "a lost password"

    lose 2 3
    on 1 "$scratch/majority/1"
    check_like "the survivor's last entry is shown" "term [0-9]+, entry [0-9]+" "$(cat "$scratch/step.log")"
    on 1 "$scratch/majority/2"
    restore_from "snapshot restore $scratch/1/survivor.db" 5 1 2 3
    is_well "a lost majority"
    check "the revision has jumped" 1 $(($(revision) > 1000000000))
    check "the old data is kept" 1 "$(find "$scratch"/1/var/lib/quorate.old.* -name IDENTITY | wc -l)"
}

managed() {
    mkdir "$scratch/backups"
    begin 3 MEMBERS_FILE=@/etc/quorate/members "BACKUP_URL=$scratch/backups"
    on 3 "$scratch/one/1"
    is_well "one managed member is lost"

    until is_archived "$(revision)"; do sleep 1; done
    lose 1 2 3
    restore_from "backup restore $scratch/backups" 4 1
    is_well "a continuous backup is restored"
}

alone() {
    begin 1
    finish quorate1 KILL
    echo damaged >"$scratch/1/var/lib/quorate/IDENTITY"
    on_all only/1
    restore_from "snapshot restore partial.db" 4 1
    is_well "the only member is damaged"
}

cluster=a=http://${net}1:2380,b=http://${net}2:2380,c=http://${net}3:2380
by_hand
managed
alone
summary
