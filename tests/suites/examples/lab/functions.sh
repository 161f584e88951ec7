# shellcheck shell=bash
# The functions that every shell of a page has, for its hidden lines. tests/README.md describes them.

wait_for() {
    until "$@" >/dev/null 2>&1; do sleep 0.1; done
}

# noise PATH SIZE [SEED]: the bytes depend only on the arguments. With the size `-` they are those of stdin.
noise() {
    local key
    mkdir -p "$(dirname "$1")"
    if [ "$2" = - ]; then
        cat >"$1"
    else
        key=$(md5sum <<<"${1##*/} ${3:-}")
        head -c "$2" /dev/zero | openssl enc -aes-128-ctr -K "${key%% *}" -iv "${key%% *}" >"$1"
    fi
}

# shellcheck source=/dev/null # It is checked by itself.
[ "$HOSTNAME" != source.test ] || . /opt/lab/source.sh
