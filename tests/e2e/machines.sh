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
    local root=$scratch/$machine command files drop_ins blocker arguments=()
    unset "${!ETCD@}" "${!QUORATE@}"
    set -a
    case $1 in
    etcd) command=(etcd) ETCD_DATA_DIR=$root/var/lib/etcd/default ;;
    quorate) command=(quorate start) ETCD_DATA_DIR=$root/var/lib/quorate ;;
    quorate-proxy) command=(quorate migrate proxy) QUORATE_PROXY_DATA_DIR=$root/var/lib/quorate-proxy ;;
    esac
    drop_ins=$(cat "$root/etc/systemd/system/$1.service.d"/*.conf 2>/dev/null)
    blocker=$(sed -n 's/^ConditionPathExists=!//p' <<<"$drop_ins")
    [ ! -e "$blocker" ] || exit 0
    mapfile -t files < <(sed -n 's/^EnvironmentFile=-//p' <<<"$drop_ins")
    eval "$(cat "$root/etc/default/$1" "${files[@]}" 2>/dev/null | sed "s#^QUORATE_CLUSTER_FILE=#&$root#")"
    [[ $drop_ins == *ExecStart=* ]] || read -ra arguments <<<"${DAEMON_ARGS:-}"
    exec "${command[@]}" "${arguments[@]}"
}

is_running() { [ -v "running[$1]" ] && kill -0 "${running[$1]}" 2>/dev/null; }

# Prints the properties that `quorate install` reads, with escaped line breaks.
show_quorate() {
    printf '%s\\n' LoadState=loaded "Environment=ETCD_DATA_DIR=$scratch/$machine/var/lib/quorate" StatusText=Waiting
    if ! is_running "quorate$machine"; then
        echo SubState=auto-restart
    elif grep -q 'ready to serve' "$scratch/quorate$machine.err"; then
        echo ActiveState=active
    else
        echo SubState=start
    fi
}

systemctl() {
    [ "$1" != --quiet ] || shift
    local service=${*: -1}
    service=${service%.service}
    local name=$service$machine
    case "$*" in
    "start my-service") touch "$scratch/go" && launch my-service my_service ;;
    "stop my-service") rm "$scratch/go" && { finish my-service || true; } ;;
    restart*) systemctl stop "$service" && systemctl start "$service" ;;
    "enable --now"* | start*) is_running "$name" || launch "$name" unit "$service" ;;
    "disable --now"* | stop*) [ ! -v "running[$name]" ] || finish "$name" TERM || true ;;
    show*MainPID*) if is_running "$name"; then echo "${running[$name]}"; else echo 0; fi ;;
    "show quorate.service") show_quorate ;;
    enable* | daemon-reload) ;;
    *) return 1 ;;
    esac
}
scp() {
    local destination=${*: -1}
    cp "${@:1:$#-1}" "$scratch/$(tr -d : <<<"${destination##*.}")/"
}
install() { if [ "$1" = -d ]; then mkdir -p "${*: -1}"; else command install "$@"; fi; }
chown() { [ -e "${*: -1}" ]; }
# The page waits for as long as it takes, and a test must not.
sleep() { [ "$SECONDS" -lt "${time_limit:-240}" ] || { echo "FAILED: it waits in vain" >&2 && exit 1; }; command sleep 0.1; }

# localized FILE...: prints the files with the name, addresses and paths of the machine $machine.
localized() {
    sed "s/^NAME=a HOST=10.0.0.1/NAME=${names[$machine]} HOST=10.0.0.$machine/
        s#--name a \(--initial-advertise-peer-urls https://10.0.0.\)1#--name ${names[$machine]} \1$machine#
        s/10\.0\.0\./$net/g; s/127\.0\.0\.1:2389/${net}10$machine:2389/
        s#/mnt/backups/quorate#${backups:-&}#
        s#/var/lib/\|/etc/#$scratch/$machine&#g" "$@"
}

# on MACHINE FILE: runs a block of the page in the shell of a machine. Every command in it must succeed.
on() {
    local machine=$1 text errors=0
    text=$(localized "$scratch/shell/1" "$2")
    cd "$scratch/$machine" || exit
    trap 'errors=$((errors + 1))' ERR
    eval "$text" >"$scratch/step.log" 2>&1
    trap - ERR
    cd - >/dev/null || exit
    unset ETCDCTL_ENDPOINTS
    check "on ${names[$machine]}: $(cat "$2")" 0 "$errors"
    [ "$errors" -eq 0 ] || tail "$scratch/step.log" >&2
}
