# The RPM packages dfnode and dfnode-dfget.

tools_rpm() { need rpmbuild:rpm; }

package_rpm() {
    install_program root/usr
    install_manual root/usr
    install_service root usr/lib/systemd/system
    install_licences root/usr/share/licenses/dfnode
    link_dfget root/usr
    # The spec file reads these variables. A tilde sorts a pre-release before its release.
    env version="${version/-/\~}" revision="$revision" commit="$commit" maintainer="$maintainer" \
        summary="$summary" description="$description" \
        dfget_summary="$dfget_summary" dfget_description="$dfget_description" \
        day="$(LC_ALL=C date -ud "@$SOURCE_DATE_EPOCH" '+%a %b %d %Y')" \
        rpmbuild -bb --quiet --target "$cpu-linux" --define "_topdir $PWD" --define "_dbpath $PWD/db" \
        --define "_binary_payload w$level.gzdio" "$here/rpm/dfnode.spec" >&2
    deliver RPMS/{"$cpu",noarch}/*.rpm
}
