# shellcheck shell=bash
# The further functions of the servers' host: they start what a page asks for, and fill the servers.

export MC_HOST_s3=http://example-key:example-secret@127.0.0.1:9100

# Runs a script on the three hosts at once.
on_all_hosts() (
    for host in peer-{a,b,c}; do
        # shellcheck disable=SC2029 # The script is meant to expand here.
        ssh "$host" "set -e; . /opt/lab/functions.sh; $1" &
        started+=($!)
    done
    for pid in "${started[@]}"; do wait "$pid" || exit; done
)

# Starts what the words of `lab:` name.
start() (
    set -e
    systemctl start nginx
    for word; do
        case $word in
        package) on_all_hosts /opt/lab/install-package ;;
        cluster) start_cluster ;;
        docker | containerd) on_all_hosts "systemctl start $word" ;;
        registry | hub) systemctl start "$word" ;;
        s3) systemctl start s3 && wait_for curl -f http://127.0.0.1:9100/minio/health/cluster && wait_for mc ls s3 ;;
        *) echo "a lab has no $word" && exit 1 ;;
        esac
    done
)

start_cluster() {
    on_all_hosts "/opt/lab/install-package; umask 077; echo $(dfnode key new) >/etc/dfnode/cluster.key"
    # A member has its name once it has said what it can do.
    on_all_hosts "systemctl start dfnode; wait_for eval 'dfnode hosts | grep -c ^peer- | grep -x 3'"
}

# file PATH SIZE [SEED]. The date of a file that has just changed names no version, so each gets another old one.
file() {
    noise "/srv/www/$1" "${@:2}" && touch -d "@$((1700000000 + ++published))" "/srv/www/$1"
}

# model PATH SIZE [SEED]
model() {
    noise "/srv/hub/$1" "${@:2}" && curl -fsS -H Expect: -T "/srv/hub/$1" "http://127.0.0.1:9000/upload/$1"
}

# object BUCKET/KEY SIZE [SEED]
object() {
    noise "/srv/objects/$1" "${@:2}" && mc mb --ignore-existing "s3/${1%%/*}" && mc cp "/srv/objects/$1" "s3/$1"
}

# wheel SIZE
wheel() {
    noise /srv/payload "$1" &&
        python3 "$REPOSITORY/tests/src/tools/publish.py" wheel /srv/payload /srv/www https://files.pythonhosted.org
}

# image NAME:TAG SIZE…
image() {
    python3 /opt/lab/push.py "$@"
}

# sent TEXT
sent() {
    awk -v text="$1" 'index($1, text) && $2 < 300 { sum += $3 } END { print sum + 0 }' /opt/lab/host/requests.log
}
