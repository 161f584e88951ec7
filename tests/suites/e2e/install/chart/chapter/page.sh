# shellcheck shell=bash
# Takes the chapter's fenced blocks one by one. Each step names a text of its block, so no block can be passed over.

page=docs/book/kubernetes.md
# Each entry is a block's line number, language and text.
mapfile -d $'\f' -t blocks < <(awk '
    sub(/^[ >]*(```+|~~~+)/, "") { printf "%s", (inside = !inside) ? NR " " $0 "\n" : "\f"; next }
    inside' "$page")
taken=0 place=$page
exec 3>&2
: >printed
trap '[ $? = 0 ] || echo "$place: failed at: $BASH_COMMAND; the last output was: $(cat printed)" >&3' EXIT

fail() {
    echo "$place: $*" >&3
    exit 1
}

# take LANGUAGE TEXT: sets `block` to the next block, with the reader's values in the place of the capitals.
take() {
    local entry=${blocks[taken++]:-} number language
    read -r number language <<<"$entry"
    place=$page:$number
    [[ $language = "$1" && $entry = *"$2"* ]] || fail "$0 has no step for this block; it expects $1 with '$2'"
    block=$(sed '1d; s/YOUR_NAME/alice/; s/YOUR_PASSWORD/secret/; s/YOUR_TOKEN/dfnodesecret1234/; s/REVISION/4/' <<<"$entry")
    echo "$SECONDS s: $place: $2"
}

no_block_is_left() {
    [ "$taken" = "${#blocks[@]}" ] || fail "$0 has no step for the block in line ${blocks[taken]}"
}

# not_runnable TEXT REASON
not_runnable() {
    take sh "$1"
    echo "not run, because $2"
}

# run TEXT: runs the block in this shell. Each of its commands must succeed.
run() {
    take sh "$1"
    commands=$block
    eval "$commands" &>printed
}

# eventually COMMAND…
eventually() {
    local end=$((SECONDS + 120))
    until "$@"; do
        [ $SECONDS -lt $end ] || fail "this did not become true: $*"
        sleep 1
    done
}

# prints COUNT PATTERN COMMAND…: the command succeeds, and that many of its lines match.
prints() {
    "${@:3}" &>printed && [ "$(grep -cE "$2" printed)" = "$1" ]
}

masked() {
    sed -E 's/[0-9.]+ MiB/SIZE/g; s/[0-9-]+T[0-9:]+Z/DATE/; s/[0-9a-f]{6,}/ID/g; s#pod/dfnode-\w+#POD#; s/ +/ /g; s/ $//; /^\.\.\.$/d'
}

has_shown_lines() {
    ! grep -qvxFf <(masked <printed) <(masked <<<"$block")
}

# shows TEXT: the last commands print every line of the block, at once or when they are repeated.
shows() {
    take text "$1"
    has_shown_lines || eventually eval "{ $commands; } &>printed && has_shown_lines"
}

# add YAML: adds it to values.yaml, below its key if the file has that already.
add() {
    local key=${1%%$'\n'*}
    if grep -qsxF "$key" values.yaml; then
        sed -i "/^$key$/r /dev/stdin" values.yaml <<<"${1#*$'\n'}"
    else
        echo "$1" >>values.yaml
    fi
}

# values TEXT
values() {
    take yaml "$1"
    add "$block"
}

# quoted START: prints the code within a sentence that begins so.
quoted() {
    grep -oP -m 1 "\`\\K\\Q$1\\E[^\`]*" "$page" || fail "no sentence has \`$1\`"
}
