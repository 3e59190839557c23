# shellcheck shell=bash
# The site that the guides assume: a workstation, machines with the Debian package, and a shared backup directory.
# tests/docs/reader.py sources this file in new network, mount and PID namespaces, so nothing outlives its shell.
#
# The binary and the network are real. `ssh`, `scp`, `sudo`, `dpkg`, `journalctl` and `systemctl` are stand-ins.
# SITE is an empty directory, QUORATE is the binary, and PYTHON runs systemctl.py.

sources=$(dirname "${BASH_SOURCE[0]}")
service_user=64000

create_site() {
    mkdir -p "$SITE"/{bin,machines,mnt/backups/quorate,workstation}
    chown "$service_user:$service_user" "$SITE/mnt/backups/quorate"
    mount --bind "$SITE/mnt" /mnt
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add lan type bridge
    ip address add 10.0.0.254/8 dev lan
    ip link set lan up
    cp "$QUORATE" "$SITE/bin/quorate"
    PATH=$SITE/bin:$PATH
    for address in 10.0.0.{1,2,3,4,6,7,8} 10.1.0.1; do create_machine "$address"; done
    cd "$SITE/workstation" || return
}

# create_machine ADDRESS
create_machine() {
    local root=$SITE/machines/$1
    mkdir -p "$root"/{bin,etc/default,home,lib,run,user-bin}
    cp -a /etc/{passwd,group,hosts,nsswitch.conf,pam.d,security,login.defs,alternatives,ld.so.cache} "$root/etc"
    sed -i '/^quorate:/d' "$root"/etc/{passwd,group}
    echo "quorate:*:$service_user:$service_user::/var/lib/quorate:/usr/sbin/nologin" >>"$root/etc/passwd"
    echo "quorate:x:$service_user:" >>"$root/etc/group"

    ln "$SITE/bin/quorate" "$root/bin/quorate"
    # Only `sudo` finds the programs that need root.
    stand_in "$root/user-bin/sudo" "PATH='$root/bin:/usr/sbin:/usr/bin:/sbin:/bin' exec \"\$@\""
    ln -s /bin/rm "$root/user-bin"
    stand_in "$root/bin/journalctl" 'cat /run/log'
    stand_in "$root/bin/systemctl" "exec '$PYTHON' -I '$sources/systemctl.py' \"\$@\""
    # A package is just a binary.
    stand_in "$root/bin/dpkg" "install \"\$3\" '$root/bin/quorate'"

    ip netns add "$1"
    ip link add "to$1" type veth peer name eth0 netns "$1"
    ip link set "to$1" master lan up
    ip -n "$1" address add "$1/8" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
}

# stand_in FILE COMMAND
stand_in() {
    printf '#!/bin/sh\n%s\n' "$2" >"$1"
    chmod +x "$1"
}

# ssh [-t] ADDRESS COMMAND...
ssh() {
    if [ "$1" = -t ]; then
        run_on "${@:2}"
    elif [ -t 0 ]; then
        run_on "$@" </dev/null
    else
        run_on "$@"
    fi
}

# run_on ADDRESS COMMAND...
run_on() {
    local root
    root=$(realpath -e "$SITE/machines/$1") || return
    # shellcheck disable=SC2016  # the inner shell expands them
    ip netns exec "${root##*/}" env -i --chdir="$root/home" /bin/sh -ec '
        mount --bind "$0/etc" /etc
        mount --bind "$0/lib" /var/lib
        mount --bind "$0/run" /run
        PATH=$0/user-bin exec /bin/sh -c "$1"' "$root" "${*:2}"
}

# scp FILE... ADDRESS:
scp() {
    local target=${*: -1}
    cp "${@:1:$#-1}" "$SITE/machines/${target%:}/home"
}

## What happens to the machines

# change_address OLD NEW
change_address() {
    ip -n "$1" address del "$1/8" dev eth0
    ip -n "$1" address add "$2/8" dev eth0
    ln -s "$1" "$SITE/machines/$2"
}

# crash ADDRESS...
crash() {
    local address
    for address; do ssh "$address" sudo systemctl kill quorate || return; done
}

# replace_machines ADDRESS...: afterward, they have only the package.
replace_machines() {
    local address
    crash "$@" || return
    for address; do ssh "$address" sudo rm -rf /var/lib/quorate /etc/quorate /etc/default/quorate || return; done
}
