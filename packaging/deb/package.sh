# The Debian packages dfnode and dfnode-dfget.

tools_deb() { need dpkg-deb:dpkg; }

package_deb() {
    # A tilde sorts a pre-release before its release.
    local deb_version=${version/-/\~}-$revision relations='Recommends: ca-certificates'
    install_program dfnode/usr vendor-completions
    install_manual dfnode/usr
    install -m644 "$notices" dfnode/usr/share/doc/dfnode/
    install_service dfnode lib/systemd/system
    install -D -t dfnode/DEBIAN "$here"/deb/{postinst,prerm,postrm}
    echo /etc/dfnode/dfnode.toml >dfnode/DEBIAN/conffiles
    if [ -n "$glibc" ]; then
        relations+=$'\n'"Depends: libc6 (>= $glibc), libgcc-s1"
    else
        install -Dm644 "$here/deb/lintian-overrides" dfnode/usr/share/lintian/overrides/dfnode
    fi
    pack_deb dfnode "$arch" "$relations" "$summary" "$description"

    link_dfget dfnode-dfget/usr
    pack_deb dfnode-dfget all "Depends: dfnode (>= $deb_version)" "$dfget_summary" "$dfget_description"
}

# Packs the folder NAME. The arguments are NAME, ARCHITECTURE, RELATIONS, SUMMARY and DESCRIPTION.
pack_deb() {
    local file=${1}_${deb_version}_$2.deb compressor=xz
    [ "$level" -gt 1 ] || compressor=gzip
    install -Dm644 -t "$1/usr/share/doc/$1" "$here/deb/copyright"
    gzip -9n >"$1/usr/share/doc/$1/changelog.Debian.gz" <<END
$1 ($deb_version) stable; urgency=medium

  * Built from commit $commit.

 -- $maintainer  $(date -uRd "@$SOURCE_DATE_EPOCH")
END
    gzip -9n <"$repository/CHANGELOG.md" >"$1/usr/share/doc/$1/changelog.gz"
    mkdir -p "$1/DEBIAN"
    cat >"$1/DEBIAN/control" <<END
Package: $1
Version: $deb_version
Architecture: $2
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size "$1" | cut -f1)
$3
Section: net
Priority: optional
Description: $4
 ${5//$'\n'/$'\n' }
END
    (cd "$1" && find . -type f ! -path './DEBIAN/*' ! -path './etc/*' -printf '%P\0' | sort -z | xargs -0 md5sum) \
        >"$1/DEBIAN/md5sums"
    dpkg-deb --root-owner-group "-Z$compressor" "-z$level" --build "$1" "$file" >/dev/null
    deliver "$file"
}
