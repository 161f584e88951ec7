#!/bin/bash
# Pushes or mounts one layer, in the folder FOLDER. The settings are those of docs/guides/lazy-pulls.md.
#
#     layer.sh FOLDER stargz|nydus push REPOSITORY                     converts and uploads FOLDER/files
#     layer.sh FOLDER stargz|nydus mount REPOSITORY REGISTRY LOGIN DIR  serves it at DIR/mount until it is killed
set -euo pipefail
folder=$1 format=$2 action=$3 repository=$4
PATH=$TOOLS/stargz:$TOOLS/nydus/bin:$PATH
cd "$folder"

if [ "$action" = push ]; then
    if [ "$format" = stargz ]; then
        tar -cf layer.tar -C files .
        stargz convert layer.tar layer >toc
    else
        nydus-image create --compressor none --bootstrap bootstrap --blob layer files
    fi
    echo "sha256:$(sha256sum <layer | cut -c-64)" >digest
    upload=$(curl -sSf -X POST -w '%header{location}' "https://registry.test/v2/$repository/blobs/uploads/")
    exec curl -sSf -T layer "$upload&digest=$(cat digest)"
fi

registry=$5 login=$(printf %s "$6" | base64 -w0)
mkdir -p "$7/mount" "$7/cache"
cd "$7"
if [ "$format" = stargz ]; then
    cat >config.toml <<END
no_background_fetch = true
[blob]
max_retries = 30
max_wait_msec = 500
[[resolver.host."$registry".mirrors]]
host = "127.0.0.1:65001"
header = { X-Dragonfly-Registry = "https://$registry" }
END
    echo "{\"auths\": {\"127.0.0.1:65001\": {\"auth\": \"$login\"}}}" >config.json
    DOCKER_CONFIG=$PWD exec stargz mount config.toml "$registry/$repository:latest" \
        "$(cat "$folder/digest")" "$(cat "$folder/toc")" "$PWD/mount"
fi
cat >config.json <<END
{"mode": "direct", "device": {
    "cache": {"type": "blobcache", "config": {"work_dir": "$PWD/cache"}},
    "backend": {"type": "registry", "config": {
        "scheme": "https", "host": "$registry", "repo": "$repository", "auth": "$login",
        "proxy": {"url": "http://127.0.0.1:65001", "ping_url": "http://127.0.0.1:65002/healthz", "fallback": true}
    }}
}}
END
exec nydusd --rlimit-nofile 0 --config config.json --bootstrap "$folder/bootstrap" --mountpoint "$PWD/mount"
