# shellcheck shell=bash
# What .ci/run and .ci/tools share: timed phases with a log each, and the summary of those logs.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
logs=$target/tools/logs

say() { printf '\n== %(%H:%M:%S)T %s\n' -1 "$*"; }

# Runs a command up to three times: package mirrors hiccup.
retry() {
    local try
    for try in 1 2 3; do
        "$@" && return 0
        echo "attempt $try failed: $*" >&2
        sleep $((try * 5))
    done
    return 1
}

clear_logs() {
    rm -rf "$logs"
    mkdir -p "$logs"
}

# Runs a command as the phase $1, with its output in the log of that name. Records its times, and whether it has failed.
phase() {
    local name=$1 status=0 TIMEFORMAT="%0R %0U %0S $1"
    shift
    # Without the subshell, the time of other phases that end meanwhile would count too.
    (time "$@" >>"$logs/$name" 2>&1) 2>>"$logs/times" || status=$?
    [ "$status" -eq 0 ] || echo "$name" >>"$logs/failed"
    return "$status"
}

# Like `phase`, and shows the log as it grows. A pipe from the tests would wait for every process that they leave behind.
shown_phase() {
    local running
    say "$1"
    touch "$logs/$1"
    phase "$@" <&0 &
    running=$!
    tail -n +1 -s 0.1 -f --pid "$running" "$logs/$1" | cat
    wait "$running"
}

# Prints the longest tests, the phases' times and the failures, because a shortened log still has what comes last.
# Fails if a phase has failed.
summarize() {
    local name tests=("$logs"/tests*)
    if [ -e "${tests[0]}" ]; then
        say "the longest tests, with their processor time; $logs/durations has all of a second or more"
        awk '/^test / { name = $2 } /^     took / { printf "%6.1f s %6.1f s  %s\n", $2, $5, name }' "${tests[@]}" |
            sort -rn >"$logs/durations"
        head -n 30 "$logs/durations"
        awk '/^test result: / { passed += $4; failed += $6 } END { printf "\n%d passed, %d failed\n", passed, failed }' "${tests[@]}"
    fi
    say "the wall and processor time of each phase; phases overlap"
    awk -v wall="$SECONDS" '{ printf "%6d s %6d s  %s\n", $1, $2 + $3, $4; all += $2 + $3 }
        END { printf "%6d s %6d s  in all\n", wall, all }' "$logs/times"
    [ -e "$logs/failed" ] || return 0
    while read -r name; do
        say "failed: $name"
        { grep -a -A6 "^thread '.* panicked at " "$logs/$name" || tail -n 100 "$logs/$name"; } | cut -c-400
        grep -a '^test .* FAILED$' "$logs/$name" || true
    done <"$logs/failed"
    return 1
}
