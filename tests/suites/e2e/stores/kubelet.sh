# shellcheck shell=bash
# Plays the kubelet for `dfnode csi --kubelet-dir ~/kubelet`. The volume of POD appears at ~/POD.

VOLUME=volumes/kubernetes.io~csi/model

# field NUMBER: wraps the input, of less than 16 KiB, as a protobuf field.
field() {
    local value LC_ALL=C
    value=$(cat; echo .) && value=${value%.}
    bytes $(($1 * 8 + 2))
    if [ ${#value} -lt 128 ]; then bytes ${#value}; else bytes $((${#value} % 128 + 128)) $((${#value} / 128)); fi
    printf %s "$value"
}

bytes() {
    printf %b "$(printf '\\x%02x' "$@")"
}

# call METHOD: sends the input. It returns gRPC's status, and leaves the message in ~/said and the reply in ~/reply.
call() {
    local length
    cat > request && length=$(stat -c %s request)
    # Like the kubelet, it names the socket as the authority.
    { bytes 0 0 0 $((length / 256)) $((length % 256)); cat request; } |
        curl -sS --http2-prior-knowledge --unix-socket kubelet/plugins_registry/csi.dfnode.io.sock -D said -o reply \
            -H 'Host: %2Fkubelet%2Fcsi.sock' -H 'Content-Type: application/grpc' --data-binary @- "http://driver/$1" || return 99
    grep grpc-message said >&2 || true
    return "$(sed -n 's/^grpc-status: \([0-9]*\).*/\1/p' said)"
}

# ask POD NAME=VALUE…: asks once for a volume. Names in lower case are attributes, and others are the Secret's.
ask() {
    local pod=$1 pair number
    shift
    mkdir -p "kubelet/pods/$pod/$VOLUME" && ln -sfn "kubelet/pods/$pod/$VOLUME/mount" "${pod##*/}"
    {
        printf %s "$HOME/kubelet/pods/$pod/$VOLUME/mount" | field 4
        for pair; do
            [[ $pair = [a-z]* ]] && number=8 || number=7
            { printf %s "${pair%%=*}" | field 1; printf %s "${pair#*=}" | field 2; } | field $number
        done
    } | call csi.v1.Node/NodePublishVolume
}

# Asks until the download has ended.
publish() {
    local code=10
    while [ $code = 10 ]; do ask "$@" && code=0 || code=$?; done
    return "$code"
}

# refused CODE TEXT POD NAME=VALUE…
refused() {
    exits "$1" publish "${@:3}" && grep -q -- "$2" said && [ ! -e "kubelet/pods/$3/$VOLUME/mount" ]
}

unpublish() {
    for pod; do
        printf %s "$HOME/kubelet/pods/$pod/$VOLUME/mount" | field 2 | call csi.v1.Node/NodeUnpublishVolume
        [ ! -e "kubelet/pods/$pod/$VOLUME/mount" ]
    done
}

soon() {
    local end=$((SECONDS + 90))
    until "$@"; do [ $SECONDS -lt $end ] && sleep 0.1 || return 1; done
}

nothing_is_left() {
    ! compgen -G 'data/volumes/*' && ! compgen -G 'data/cache/hold.volume*' && ! grep "$HOME/kubelet" /proc/mounts
}

as_user() {
    setpriv --reuid 1001 --regid 1001 --clear-groups "$@"
}
