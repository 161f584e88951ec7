# A Python wheel that holds the binary.

tools_wheel() { :; }

package_wheel() {
    # Python writes the pre-release 1.0.0-rc.1 as 1.0.0rc.1.
    local wheel_version=${version/-/}
    local name=dfnode-$wheel_version platforms=manylinux_2_17_$cpu.manylinux2014_$cpu.musllinux_1_1_$cpu
    [ -z "$glibc" ] || platforms=manylinux_${glibc/./_}_$cpu
    install_program "root/$name.data/data"
    mv "root/$name.data/data/bin" "root/$name.data/scripts"
    [ -z "$dfget" ] || install "$here/wheel/dfget" "root/$name.data/scripts/"
    install_licences "root/$name.dist-info"
    cat - "$repository/README.md" >"root/$name.dist-info/METADATA" <<END
Metadata-Version: 2.1
Name: dfnode
Version: $wheel_version
Summary: $summary
License: Apache-2.0
Classifier: Operating System :: POSIX :: Linux
Description-Content-Type: text/markdown

END
    python3 "$here/wheel/pack.py" root "$name" "$platforms" "$level"
    deliver ./*.whl
}
