#!/usr/bin/env bash
# Checks that the programs which were written against earlier releases of the library still compile.
# Ends with the line "N passed, N failed"; the exit code is 0 if nothing failed.
set -euo pipefail
cd "$(dirname "$0")/../.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}

# The copy uses the workspace's versions of all dependencies, and keeps its lock file out of the repository.
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
cp -r tests/released/programs/* Cargo.lock "$copy"
sed "s#\.\./\.\./\.\.#$PWD#" tests/released/programs/Cargo.toml >"$copy/Cargo.toml"

passed=0
failed=0
for source in "$copy"/*.rs "$copy"/*/main.rs; do
    name=$(basename "${source%/main.rs}" .rs)
    # This profile also checks the program's tests.
    if cargo check --quiet --profile test --manifest-path "$copy/Cargo.toml" --bin "$name"; then
        passed=$((passed + 1))
    else
        echo "FAILED: $name does not compile"
        failed=$((failed + 1))
    fi
done
echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ]
