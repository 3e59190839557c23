# shellcheck shell=bash
# How .ci/run runs steps, counts their checks and installs their programs.
#
# A step NAME is the function step_NAME. Results are lines of a file, so a step can run in any process.

target=${CARGO_TARGET_DIR:-$PWD/target}
scratch=$(mktemp -d)
tally=$scratch/tally
background=()
touch "$tally"

# With huge pages in its allocator, rustc takes almost a tenth less time. Quorate's allocator ignores this variable.
[ ! -d /sys/kernel/mm/transparent_hugepage ] || export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}

cleanup() {
    local job
    for job in "${background[@]}"; do { kill -- "-$job" 2>/dev/null && wait "$job"; } || true; done
    rm -rf "$scratch"
}
trap cleanup EXIT

refuse() {
    echo ".ci/run: $1" >&2
    exit 2
}

have() { command -v "$1" >/dev/null 2>&1; }

is_step() { declare -F "step_${1//-/_}" >/dev/null; }

# Prints each step with the comment above its function.
list_steps() {
    awk '/^# / { comment = substr($0, 3) }
         /^step_/ { name = substr($1, 6, length($1) - 7); gsub("_", "-", name); printf "%-20s %s\n", name, comment }' .ci/steps.sh
}

# run STEP...: a step that gives up has counted the reason, as a failure or as a skip. If not, it counts as failed.
run() {
    local step TIMEFORMAT
    for step; do
        TIMEFORMAT="== $step took %0R s, with %0U + %0S s of user and system CPU"
        echo "== $step"
        rm -f "$scratch/$step.stopped"
        { time ("step_${step//-/_}"); } 2>&1 || [ -e "$scratch/$step.stopped" ] || count 0 1 0 "$step"
    done
}

# in_background STEP...: runs steps that mostly wait, beside the later ones.
in_background() {
    # They get a process group of their own, which `cleanup` can end.
    set -m
    (
        [ -z "${is_idle:-}" ] || chrt --idle --pid 0 "$BASHPID" || true
        run "$@"
    ) </dev/null >"$scratch/background-${#background[@]}.out" 2>&1 &
    background+=($!)
    set +m
}

# in_idle_time STEP...: the same for steps that build. They get only the CPU time that the others leave.
in_idle_time() { is_idle=1 in_background "$@"; }

wait_for_background() {
    local job
    for job in "${!background[@]}"; do
        wait "${background[job]}" || count 0 1 0 "the steps that ran in the background"
        cat "$scratch/background-$job.out"
    done
    background=()
}

# count PASSED FAILED SKIPPED NAME
count() {
    echo "$*" >>"$tally"
    [ "$2$3" = 00 ] || touch "$scratch/${step:-none}.stopped"
}

# skip REASON: fails, so that the step can return.
skip() {
    echo "== $step is skipped: $1"
    count 0 0 1 "$step: $1"
    return 1
}

# check NAME COMMAND...: runs a command. It counts as one check, unless it says how many passed and failed.
check() {
    local name=$1 out=$scratch/$BASHPID.out code=0 passed failed reason
    shift
    echo "-- $name"
    "$@" 2>&1 | tee "$out" || code=$?
    read -r passed failed < <(sed -nE 's/^(test result: [A-Za-z]+\. )?([0-9]+) passed[,;] ([0-9]+) failed.*/\2 \3/p' "$out" |
        awk -v code="$code" '{p += $1; f += $2} END {print p + (NR == 0 && code == 0), f + (f == 0 && code != 0)}')
    count "$passed" "$failed" 0 "$name"
    # A test that cannot run on this machine says so in a line of its own.
    while read -r reason; do count 0 0 1 "$name: $reason"; done < <(sed -n 's/.*skipped: //p' "$out")
    [ "$failed" -eq 0 ]
}

summary() {
    awk -v strict="${NO_SKIPS:+1}" -v excused="^(${MAY_SKIP:-}):" '
         { name = $0; sub(/^[0-9]+ [0-9]+ [0-9]+ /, "", name); passed += $1; failed += $2; skipped += $3 }
         $3 { print "SKIPPED: " name; missed += name !~ excused }
         $2 { failures = failures "FAILED: " name "\n" }
         END { printf "%s%d passed, %d failed, %d skipped\n", failures, passed, failed, skipped; exit (failed || strict && missed) }' "$tally"
}

# debian PACKAGE...: installs packages, if this is root on Debian.
debian() (
    [ "$(id -u)" -eq 0 ] && have apt-get || exit
    flock 9
    [ -e "$scratch/apt-updated" ] || { apt-get update -qq && touch "$scratch/apt-updated"; }
    # At this run level Debian starts no service that it installs.
    RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
) 9>"$scratch/apt.lock"

# needs PROGRAM[:PACKAGE,...]...: installs programs from Debian's packages, or skips the step.
needs() {
    local wanted packages
    for wanted; do
        IFS=, read -ra packages <<<"${wanted#*:}"
        have "${wanted%%:*}" || debian "${packages[@]}" || skip "${wanted%%:*} is not installed" || return
    done
}

# needs_conda PROGRAM=VERSION: puts a program of conda-forge on the path, or skips the step.
needs_conda() {
    local program=${1%%=*} folder=$target/programs/$1
    PATH=$PATH:$folder/bin
    have "$program" || { have micromamba && micromamba create -q -y -p "$folder" -c conda-forge "$1" >/dev/null; } ||
        skip "$program is not installed; micromamba would install it"
}

# needs_target TRIPLE: makes cargo build for that target, and installs its standard library if necessary.
needs_target() {
    export CARGO_BUILD_TARGET=$1 CARGO_TARGET_DIR=$target/cross
    [ -d "$(rustc --print target-libdir --target "$1")" ] || rustup --quiet target add "$1" ||
        skip "it needs 'rustup target add $1'"
}

# Debian's Node.js is too old, so this installs nothing.
needs_node() {
    { have npm && [ "$(node --print 'parseInt(process.versions.node)')" -ge 26 ]; } ||
        skip "it needs Node.js 26 or later, and npm"
}

needs_namespaces() { unshare --net --mount --pid --fork --mount-proc true 2>/dev/null || skip "namespaces need root"; }

# needs_python NAME PIP-ARGUMENT...: makes $venv, an environment with these packages alone.
needs_python() {
    venv=$scratch/venv-$1
    shift
    python3 -c 'import ensurepip' 2>/dev/null || debian python3-venv || true
    python3 -m venv "$venv" || skip "python3 -m venv does not work" || return
    check "pip installs $*" timeout 900 "$venv/bin/pip" install --quiet --disable-pip-version-check "$@"
}

# Sets $venv to an environment with pytest: the step's own if it has one, and otherwise one that all steps share.
needs_pytest() {
    if [ -d "$scratch/venv-$step" ]; then
        needs_python "$step" -r tests/requirements.txt
        return
    fi
    venv=$scratch/venv-pytest
    # The lock stops concurrent steps from creating it twice.
    {
        flock 9
        [ -x "$venv/bin/pytest" ] || needs_python pytest -r tests/requirements.txt
    } 9>"$scratch/pytest.lock"
}

# scenarios NAME SECONDS PYTEST-ARGUMENT...: runs scenario tests against $quorate, and counts each of them.
scenarios() {
    needs_pytest || return
    # shellcheck disable=SC2154  # .ci/steps.sh sets it.
    check "$1" with_pytest_counts timeout "$2" "$venv/bin/pytest" --quiet --color=no --quorate="$quorate" "${@:3}"
}

# with_pytest_counts COMMAND...: rewrites pytest's skips and final summary into the lines that `check` counts.
with_pytest_counts() {
    "$@" | awk '
        function total(outcome) { return match($0, "[0-9]+ " outcome) ? substr($0, RSTART) + 0 : 0 }
        /^[0-9]+ [a-z]+.* in [0-9.]+s/ { print total("passed") " passed, " (total("failed") + total("error")) " failed"; next }
        { sub(/^SKIPPED /, "skipped: "); print; fflush() }'
}
