#!/usr/bin/env bash
# Runs Kubernetes' own tests of its storage layer against Quorate. docs/6-reference/external-tests.md explains them.
#
#   tests/exams/kubernetes.sh QUORATE FOLDER
#
# FOLDER keeps Debian's packages and Go's cache for the next run. It needs Debian's apt, iproute2 and namespaces.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
QUORATE=$(realpath "${1:?usage: $0 QUORATE FOLDER}")
folder=$(realpath -m "${2:?usage: $0 QUORATE FOLDER}")

if [ ! -e "$folder/versions" ] && ! problem=$("$here/sid" "$folder" golang-go golang-k8s-apiserver-dev 2>&1); then
    echo "skipped: the packages of Debian unstable were not downloaded: $(tail -n 1 <<<"$problem")"
    echo "0 passed, 0 failed"
    exit
fi
grep -E '^golang-(go|k8s-apiserver-dev|etcd-server-dev) ' "$folder/versions"

GOROOT=$(realpath "$folder/usr/lib/go")
TMPDIR=$(mktemp -d)
trap 'rm -rf "$TMPDIR"' EXIT
export QUORATE GOROOT TMPDIR GOPATH=$folder/usr/share/gocode GOCACHE=$folder/cache GO111MODULE=off CGO_ENABLED=0
export PATH=$GOROOT/bin:$PATH XDG_CONFIG_HOME=$folder/settings
cd "$GOPATH/src/k8s.io/apiserver/pkg/storage"
rm etcd3/testserver/*.go
cp "$here/testserver.go" etcd3/testserver
diff "$here/testserver.go" <(gofmt "$here/testserver.go")
go vet ./etcd3/testserver

code=0
for package in etcd3 cacher storagebackend/factory; do
    echo "$package"
    unshare --map-root-user --net --pid --fork --kill-child sh -c 'ip link set lo up && "$@"' - \
        go test -v -count=1 -vet=off -timeout=15m "./$package" >"$TMPDIR/output" 2>&1 || {
        code=1
        grep -E -B20 -e '--- FAIL|^panic' "$TMPDIR/output" || tail -n 40 "$TMPDIR/output"
    }
    awk '/^--- PASS/ { passed++ } /^--- FAIL/ { failed++ } /^--- SKIP/ { print }
         END { printf "%d passed, %d failed\n", passed, failed; exit !passed }' "$TMPDIR/output" || code=1
done
exit "$code"
