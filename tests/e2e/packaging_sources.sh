#!/usr/bin/env bash
# Checks the systemd units, the license notices, the docs.rs settings and the workflows, without building anything.
# It needs cargo, python3 and systemd-analyze.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit
# shellcheck source=tests/e2e/lib.sh
. tests/e2e/lib.sh

# allowed_calls UNIT: the system calls that remain after systemd has combined the unit's filters, one per line.
allowed_calls() {
    sed 's|^ExecStart=.*|ExecStart=/bin/true|' "$1" >"$scratch/filtered.service"
    SYSTEMD_LOG_LEVEL=debug systemd-analyze verify --man=no "$scratch/filtered.service" 2>/dev/null |
        sed -n 's/^[[:space:]]*SystemCallFilter: //p' | tr ' ' '\n' | sort -u
}

for unit in packaging/*.service; do
    check "$unit allows changing a file's group and mode and raising limits, but no privileged call" \
        "fchmod fchown fchownat prlimit64" \
        "$(allowed_calls "$unit" | grep -xE 'fchmod|fchown|fchownat|prlimit64|chroot|mount|reboot|setuid' | xargs)"
done
check "the member starts after a backup directory on NFS is mounted" 1 "$(grep -c '^After=.*remote-fs.target' packaging/quorate.service)"

packaging/notices.py >"$scratch/notices"
check "every linked crate has a license text" 0 $?
for component in '^tokio v' '^tonic-prost v' '^object_store v.*NOTICE' '^zstd-sys v.*zstd/LICENSE' '= preact ' \
    '^The Rust standard library' '^The GNU C Library'; do
    check "the notices include $component" 1 "$(grep -cm1 "$component" "$scratch/notices")"
done
check "the notices include no test dependency" 0 "$(grep -c '^proptest v' "$scratch/notices")"

check "docs.rs documents all features of the library" True "$(cargo metadata --no-deps --format-version 1 | python3 -c '
import json, sys
library = next(package for package in json.load(sys.stdin)["packages"] if package["name"] == "quorate")
print(library["metadata"]["docs"]["rs"]["all-features"])')"

mkdir -p "$scratch/www/html"
echo kept >"$scratch/www/html/index.html"
packaging/manual.py --markdown-only "$scratch/www" 2>/dev/null
check "building the manual refuses an unrelated html directory" 1 $?
check "the unrelated directory is preserved" kept "$(cat "$scratch/www/html/index.html")"
check "CI, the workflows and the instructions name one mdBook version" 1 \
    "$(grep -rIhoP 'mdbook[=@]\K[0-9.]*[0-9]' .ci .github packaging docs | sort -u | wc -l)"

# The first major version of each action that runs on Node.js 24. GitHub has retired Node.js 20.
declare -A first_supported=(
    [actions/checkout]=5
    [actions/deploy-pages]=5
    [actions/download-artifact]=7
    [actions/setup-node]=5
    [actions/upload-artifact]=6
    [actions/upload-pages-artifact]=5
    [mamba-org/setup-micromamba]=3
)
while read -r action version; do
    check "$action@v$version is known to run on Node.js 24" yes \
        "$([ -n "${first_supported[$action]:-}" ] && [ "$version" -ge "${first_supported[$action]}" ] && echo yes)"
done < <(sed -nE 's/.*uses: (.*)@v([0-9]+).*/\1 \2/p' .github/workflows/*.yml | sort -u)
summary
