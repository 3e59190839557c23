#!/usr/bin/env bash
# Installs, starts, uses and removes what `packaging/build` has made, without touching this machine:
#
#   tests/e2e/packages.sh target/packages
#
# The package is installed into a copy-on-write view of the file system, and the image's layer is the root of another
# process, both in namespaces of their own. That needs root, and for the package dpkg and adduser.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit
# shellcheck source=tests/e2e/lib.sh
. tests/e2e/lib.sh
packages=$(realpath "$1")
program=$packages/quorate

check_like "the program needs no libraries" "not a dynamic executable|statically linked" "$(ldd "$program" 2>&1)"
image=$(tar -xOf "$packages"/quorate_*_image.tar manifest.json | python3 -c 'import json, sys; print(json.load(sys.stdin)[0]["RepoTags"][0])')
check "the pages name the image as it is called" "$image" \
    "$(grep -ho 'localhost/quorate/etcd:[0-9a-z.-]*' docs/1-start/installation.md docs/3-run/kubernetes-control-plane.md \
        packaging/{README.md,Containerfile} | sort -u)"

licenses=$packages/quorate_licenses.txt
copyright=./usr/share/doc/quorate/copyright
check "the binary comes with third-party notices" 1 "$(grep -cm1 '^tokio v' "$licenses")"
check "the Debian package contains them" "" \
    "$(dpkg-deb --fsys-tarfile "$packages"/quorate_*.deb | tar -xO $copyright | cmp - "$licenses" 2>&1)"
check "the image contains them" "" \
    "$(tar -xOf "$packages"/quorate_*_image.tar layer.tar | tar -xO $copyright | cmp - "$licenses" 2>&1)"

dpkg-deb --extract "$packages"/quorate_*.deb "$scratch/unpacked"
manual=$scratch/unpacked/usr/share/doc/quorate
for format in html markdown; do
    check "the Debian package contains the $format manual" "" "$(diff -r "$packages/manual/$format" "$manual/$format" 2>&1)"
done
for component in mdBook "$manual"/html/{highlight-*,*.min}.js; do
    name=${component##*/}
    check "the notices include the manual's ${name%%-*}" 1 "$(grep -cm1 "^===== .*${name%%-*}" "$manual/copyright")"
done
check "the binary contains the manual" "" "$("$program" docs backups | cmp - docs/3-run/backups.md 2>&1)"

# apart SCRIPT WORD...: runs it by bash as root of namespaces of its own. What it starts ends with it.
apart() { unshare --mount --net --pid --uts --ipc --fork --kill-child --mount-proc bash -c "$@"; }

if ! apart true 2>/dev/null; then
    echo "skipped: installing the package and running the image need root and namespaces"
    summary
    exit
fi

# What a service manager would do: as the unit's user, with its variables, told when the node is ready.
cat >"$scratch/manager.py" <<'PYTHON'
import os, pwd, re, socket, subprocess, sys, time
unit = open("/lib/systemd/system/quorate.service").read()
value = lambda name: re.search(rf"^{name}=(.*)$", unit, re.M).group(1)
user = pwd.getpwnam(value("User"))
state = "/var/lib/" + value("StateDirectory")
os.makedirs(state, int(value("StateDirectoryMode"), 8), exist_ok=True)
os.chown(state, user.pw_uid, user.pw_gid)
told = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
told.bind("\0quorate-packages-test")
told.settimeout(120)
variables = dict([value("Environment").split("=", 1)], NOTIFY_SOCKET="@quorate-packages-test", PATH="/usr/bin")
variables.update(re.findall(r"^(\w+)=(.*)$", open(value("EnvironmentFile").lstrip("-")).read(), re.M))
node = subprocess.Popen(value("ExecStart").split(), env=variables, user=user.pw_uid, group=user.pw_gid, extra_groups=[], cwd="/")
while b"READY=1" not in told.recv(4096).split(b"\n"):
    pass
print("ready")
run = lambda *words: subprocess.run(words, capture_output=True, text=True).stdout.strip()
print(run("quorate", "ctl", "put", "a", "b"), run("quorate", "ctl", "get", "a", "--print-value-only"))
print(oct(os.stat(state).st_mode & 0o777), *({"IDENTITY"} & set(os.listdir(state))), os.path.exists("/srv/data/IDENTITY"))
node.terminate()
while b"STOPPING=1" not in told.recv(4096).split(b"\n"):
    pass
print("stopped with", node.wait(60))
PYTHON

# shellcheck disable=SC2016  # the inner shell expands
installed=$(apart '
    ip link set lo up
    mkdir "$0/system" && mount -t tmpfs tmpfs "$0/system" && cd "$0/system" && mkdir upper work root
    mount -t overlay -o "lowerdir=/,upperdir=$PWD/upper,workdir=$PWD/work" overlay root || exit
    mount --rbind /dev root/dev && mount -t proc proc root/proc && mount -t tmpfs tmpfs root/run
    cp "$1" root/tmp/quorate.deb && cp "$0/manager.py" root/tmp
    exec chroot root bash -c "
        dpkg --install /tmp/quorate.deb >/dev/null || exit
        python3 /tmp/manager.py
        echo ETCD_DATA_DIR=/srv/data >>/etc/default/quorate
        dpkg --install /tmp/quorate.deb 2>&1 | grep -o \"the data is in /var/lib/quorate\"
        rm -r /etc/systemd/system/quorate.service.d
        install -d -o quorate -m 700 /srv/data
        python3 /tmp/manager.py | grep IDENTITY
        systemd-analyze verify quorate{,-proxy}.service 2>&1 | grep -i quorate
        man -w quorate quorate-start quorate-snapshot-save >/dev/null && echo has manual pages
        bash -c \"source /usr/share/bash-completion/completions/quorate && complete -p quorate\" | cut -c1-8
        dpkg --purge quorate >/dev/null 2>&1; ls -d /usr/bin/quorate /lib/systemd/system/quorate* /var/lib/quorate 2>/dev/null
    "
' "$scratch" "$packages"/quorate_*.deb 2>"$scratch/installed.err")
check "the package is installed, started by its unit, used and removed" "ready
OK b
0o700 IDENTITY False
stopped with 0
the data is in /var/lib/quorate
0o700 IDENTITY True
has manual pages
complete
/var/lib/quorate" "$installed" || cat "$scratch/installed.err" >&2

# As kubeadm starts etcd, in a root that holds the image alone, asked by its probes.
# shellcheck disable=SC2016
served=$(apart '
    ip link set lo up
    root=$0/image && mkdir "$root" && tar -xOf "$1" layer.tar | tar -x -C "$root" && mkdir "$root"/{proc,dev} && mount -t proc proc "$root/proc"
    for device in null random urandom; do # As every container has them.
        touch "$root/dev/$device" && mount --bind "/dev/$device" "$root/dev/$device"
    done
    echo 127.0.0.1 localhost control-plane >"$root/etc/hosts"
    # Sources that are shared libraries would crash a static program, so it must not go by this file.
    echo "hosts: mymachines resolve myhostname" >"$root/etc/nsswitch.conf"
    PATH=/usr/local/bin /usr/sbin/chroot "$root" etcd --name=control-plane --data-dir=/var/lib/etcd \
        --advertise-client-urls=http://control-plane:2379 --listen-client-urls=http://127.0.0.1:2379 \
        --initial-advertise-peer-urls=http://control-plane:2380 --listen-peer-urls=http://127.0.0.1:2380 \
        --initial-cluster=control-plane=http://control-plane:2380 --listen-metrics-urls=http://127.0.0.1:2381 \
        --snapshot-count=10000 --experimental-initial-corrupt-check=true \
        --experimental-watch-progress-notify-interval=5s 2>"$0/image.err" &
    for _ in $(seq 600); do
        curl -fs http://127.0.0.1:2381/readyz >/dev/null && break
        sleep 0.1
    done
    curl -s http://127.0.0.1:2381/livez
    PATH=/usr/local/bin /usr/sbin/chroot "$root" etcdctl --endpoints=http://control-plane:2379 put a b
    PATH=/usr/local/bin /usr/sbin/chroot "$root" etcdctl --endpoints=http://control-plane:2379 get a --print-value-only
    PATH=/usr/local/bin /usr/sbin/chroot "$root" etcdctl snapshot save /tmp/backup.db
    mkdir "$root/volume" && mount -t tmpfs tmpfs "$root/volume"
    PATH=/usr/local/bin /usr/sbin/chroot "$root" etcdutl snapshot restore /tmp/backup.db --data-dir /volume | grep -o "1 key at revision"
    grep -om1 "BEGIN CERTIFICATE" "$root/etc/ssl/certs/ca-certificates.crt"
' "$scratch" "$packages"/quorate_*_image.tar 2>"$scratch/served.err")
check "the image runs as etcd where kubeadm would start it" "ok
OK
b
Snapshot saved at /tmp/backup.db
1 key at revision
BEGIN CERTIFICATE" "$served" || cat "$scratch/served.err" "$scratch/image.err" >&2
summary
