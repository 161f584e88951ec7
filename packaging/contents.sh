# The texts and files that several kinds of package share.

summary='Peer-to-peer distribution of files and container images'
description='The source sends each file about once, however many hosts ask for it, and the
hosts exchange verified blocks. There is no central server. dfnode is a
downloader, and a proxy and mirror for docker, containerd, podman and CRI-O.'
dfget_summary='Dragonfly-compatible dfget command for dfnode'
dfget_description='This package links dfget to dfnode, which takes the flags of the Dragonfly
client when it is called by that name.'
maintainer=${DFNODE_MAINTAINER:-dfnode maintainers <maintainers@dfnode.example>}

# Installs the program under the prefix $1, with man pages and completions. $2 is the name of zsh's folder.
install_program() {
    local share=$1/share zsh=${2:-site-functions}
    install -D "$binary" "$1/bin/dfnode"
    dfnode man "$share/man/man1"
    gzip -9n "$share"/man/man1/*
    mkdir -p "$share"/{bash-completion/completions,"zsh/$zsh",fish/vendor_completions.d}
    dfnode completions bash >"$share/bash-completion/completions/dfnode"
    dfnode completions zsh >"$share/zsh/$zsh/_dfnode"
    dfnode completions fish >"$share/fish/vendor_completions.d/dfnode.fish"
}

# Installs the manual under the prefix $1.
install_manual() {
    install -Dm644 -t "$1/share/doc/dfnode" "$repository"/{README,ARCHITECTURE}.md
    cp -r --no-preserve=mode "$repository"/{docs,charts/dfnode/monitoring} "$1/share/doc/dfnode/"
}

# Writes the file `notices`, which the licences of the included libraries require.
collect_notices() {
    local file others=()
    # Debian and Red Hat keep these in different places.
    for file in /usr/share/{doc/libc6/copyright,common-licenses/LGPL-2.1,licenses/glibc/{LICENSES,COPYING.LIB}}; do
        [ ! -f "$file" ] || others+=("The GNU C Library, in a static binary and in the image: ${file##*/}=$file")
    done
    [ ${#others[@]} -gt 0 ] || fail "found no licence of glibc under /usr/share; build on Debian, Ubuntu or Red Hat"
    notices=$work/THIRD-PARTY-NOTICES
    python3 "$here/notices.py" "$repository/cli/Cargo.toml" "$cpu-unknown-linux-gnu" "${others[@]}" >"$notices"
}

# Installs dfnode's licence and the libraries' notices into the folder $1.
install_licences() { install -Dm644 -t "$1" "$repository/LICENSE" "$notices"; }

# Installs the service into the root $1, with its unit in the folder $2.
install_service() {
    install -Dm644 -t "$1/$2" "$here/systemd/dfnode.service"
    install -Dm644 "$here/systemd/sysusers.conf" "$1/usr/lib/sysusers.d/dfnode.conf"
    install -Dm644 "$here/systemd/sysctl.conf" "$1/usr/lib/sysctl.d/30-dfnode.conf"
    install -D -t "$1/usr/libexec/dfnode" "$here"/systemd/{prepare,raise-limits,release-engines}
    install -Dm644 -t "$1/etc/dfnode" "$here/systemd/dfnode.toml"
}

# Links dfget to dfnode under the prefix $1, with a man page.
link_dfget() {
    mkdir -p "$1"/{bin,share/man/man1}
    gzip -9n <"$here/dfget.1" >"$1/share/man/man1/dfget.1.gz"
    ln -s dfnode "$1/bin/dfget"
}
