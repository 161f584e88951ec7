# An archive of the static binary, laid out for /usr/local.

tools_static() { need tar:tar gzip:gzip; }

package_static() {
    local name=dfnode-$version-linux-$arch${glibc:+-glibc$glibc}
    [ -z "$glibc" ] || echo "packaging/build: the given binary is not static; it needs glibc $glibc" >&2
    install_program "$name"
    install_manual "$name"
    install_licences "$name/share/doc/dfnode"
    [ -z "$dfget" ] || link_dfget "$name"
    # Without entries for folders, unpacking leaves the modes and links of existing ones alone.
    find "$name" ! -type d | LC_ALL=C sort |
        tar -c --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" -T - | gzip -n "-$level" >"$name.tar.gz"
    deliver "$name.tar.gz"
}
