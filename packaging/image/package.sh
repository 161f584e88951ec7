# The container image, as an archive that docker, podman, ctr and skopeo load. Building needs no daemon.

tools_image() {
    need buildah:buildah
    # The system's own bundle is not used, because it includes the private authorities of the build machine.
    authorities=(/usr/share/ca-certificates/mozilla/*.crt)
    [ -z "${DFNODE_CA_BUNDLE:-}" ] || authorities=("$(realpath -m "$DFNODE_CA_BUNDLE")")
    [ -s "${authorities[0]}" ] ||
        fail "${authorities[0]} is missing; install Debian's ca-certificates, or name a PEM file in DFNODE_CA_BUNDLE"
}

package_image() {
    local file=dfnode-$version-image-$arch.tar label=--label=org.opencontainers.image
    local buildah=(buildah --root "$PWD/storage" --runroot "$PWD/run" --storage-driver vfs)
    stage_image context/root
    "${buildah[@]}" build --quiet --isolation chroot --format docker --platform "linux/$arch" \
        --timestamp "$SOURCE_DATE_EPOCH" "$label.title=dfnode" "$label.description=$summary" \
        "$label.version=$version" "$label.revision=$commit" "$label.licenses=Apache-2.0" \
        --file "$here/image/Containerfile" --tag "docker-archive:$file:dfnode:$version" context >/dev/null
    deliver "$file"
}

stage_image() {
    install -D "$binary" "$1/usr/bin/dfnode"
    [ -z "$dfget" ] || ln -s dfnode "$1/usr/bin/dfget"
    install_licences "$1/usr/share/licenses/dfnode"
    if [ -z "${DFNODE_CA_BUNDLE:-}" ]; then
        install -Dm644 -t "$1/usr/share/licenses/ca-certificates" /usr/share/doc/ca-certificates/copyright
    fi
    install -d "$1/etc/ssl/certs"
    install -dm1777 "$1/tmp"
    install -dm711 "$1/var/lib/dfnode"
    awk 1 "${authorities[@]}" >"$1/etc/ssl/certs/ca-certificates.crt"
    if [ -n "$glibc" ]; then
        [ -z "$cross" ] || fail "an image for another architecture needs a static binary"
        # Without its cache, the loader misses a library outside the usual folders, such as that of a newer compiler.
        ldd "$binary" | grep -o '/[^ ]*' | cat - <(echo /etc/ld.so.cache) | xargs -I{} install -D {} "$1{}"
    fi
}
