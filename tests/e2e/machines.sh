# Three machines for the scripts that follow a page of the manual. Sourced from the repository's root, with $program set.
# A machine is a folder and a loopback address. systemctl, scp and the owners of files are stood in for.
# shellcheck shell=bash disable=SC2034,SC2154  # The scripts share the variables.

# shellcheck source=tests/e2e/lib.sh
. tests/e2e/lib.sh
# shellcheck source=tests/e2e/page.sh
. tests/e2e/page.sh
unset "${!ETCD@}"
export ETCDCTL_API=3
net=${NET:-127.83.$((1 + $$ % 250)).}
names=("" a b c)
all=${net}1:2379,${net}2:2379,${net}3:2379
mkdir "$scratch/bin"
ln -s "$program" "$scratch/bin/quorate"
PATH=$scratch/bin:$PATH

# unit NAME: runs as the packages' units do on the machine $machine.
unit() {
    local command=(etcd) data=etcd/default
    if [[ $1 == quorate-follow@* ]]; then
        read -ra command < <(sed -n 's/^FLAGS=//p' "$scratch/$machine/etc/default/${1/@/-}")
        exec env -i PATH="$PATH" TMPDIR="$scratch" quorate ctl follow "${1#*@}" "${command[@]}"
    fi
    [ "$1" = etcd ] || command=(quorate start) data=quorate
    # shellcheck disable=SC2046  # one word a variable
    exec env -i PATH="$PATH" ETCD_DATA_DIR="$scratch/$machine/var/lib/$data" $(cat "$scratch/$machine/etc/default/$1") "${command[@]}"
}

systemctl() {
    local name=${*: -1}$machine
    case "$1 ${*: -1}" in
    "start my-service") touch "$scratch/go" && launch my-service my_service ;;
    "stop my-service") rm "$scratch/go" && { finish my-service || true; } ;;
    "restart my-service") systemctl stop my-service && systemctl start my-service ;;
    enable* | start*) [ -v "running[$name]" ] || launch "$name" unit "${*: -1}" ;;
    disable* | stop*) [ ! -v "running[$name]" ] || finish "$name" TERM || true ;;
    *) return 1 ;;
    esac
}
scp() { cp "$1" "$scratch/$(tr -d : <<<"${2##*.}")/"; }
install() { if [ "$1" = -d ]; then mkdir -p "${*: -1}"; else command install "$@"; fi; }
chown() { [ -e "${*: -1}" ]; }
# The page waits for as long as it takes, and a test must not.
sleep() { [ "$SECONDS" -lt 240 ] || { echo "FAILED: it waits in vain" >&2 && exit 1; }; command sleep 0.1; }

# on MACHINE FILE: runs a block of the page in the shell of a machine. Every command in it must succeed.
on() {
    local machine=$1 text errors=0
    text=$(sed "s/^NAME=a HOST=10.0.0.1/NAME=${names[$machine]} HOST=10.0.0.$machine/; s/10\.0\.0\./$net/g
        s#/var/lib/\|/etc/#$scratch/$machine&#g" "$scratch/shell/1" "$2")
    cd "$scratch/$machine" || exit
    trap 'errors=$((errors + 1))' ERR
    eval "$text" >"$scratch/step.log" 2>&1
    trap - ERR
    cd - >/dev/null || exit
    unset ETCDCTL_ENDPOINTS
    check "on ${names[$machine]}: $(cat "$2")" 0 "$errors"
    [ "$errors" -eq 0 ] || tail "$scratch/step.log" >&2
}
