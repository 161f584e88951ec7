# Compiles and inspects the binary that goes into the packages.

# Sets `arch` (Debian's and Go's name) and `cpu` (the kernel's). For a foreign one, sets `cross` and `emulator` too.
select_architecture() {
    need readelf:binutils
    if [ -n "$binary" ]; then
        arch=$(LC_ALL=C readelf -h "$binary" 2>/dev/null | sed -n 's/^ *Machine: *//p') ||
            fail "$binary is missing or is not a Linux program"
    fi
    case ${arch:=$(uname -m)} in
    amd64 | x86_64 | *X86-64) arch=amd64 cpu=x86_64 ;;
    arm64 | aarch64 | AArch64) arch=arm64 cpu=aarch64 ;;
    *) fail "the architecture '$arch' is not supported; use amd64 or arm64" ;;
    esac
    cross='' emulator=()
    if [ $cpu != "$(uname -m)" ]; then
        cross=$cpu-linux-gnu-
        # The binary writes its own man pages and completions, so it has to run here.
        emulator=("$(command -v qemu-$cpu-static || echo qemu-$cpu)" -L "/usr/$cpu-linux-gnu")
        need "${cross}gcc:gcc-${cpu/_/-}-linux-gnu" "${emulator[0]}:qemu-user"
    fi
}

# Builds a static binary and sets `binary`.
compile() {
    local target=$cpu-unknown-linux-gnu linker=CARGO_TARGET_${cpu^^}_UNKNOWN_LINUX_GNU_LINKER
    [ -d "$("${RUSTC:-rustc}" --print target-libdir --target "$target")" ] ||
        fail "Rust's standard library for $arch is missing; run: rustup target add $target"
    [ -z "$cross" ] || export "$linker=${!linker:-${cross}gcc}"
    # In a static binary, the crate getrandom would otherwise need /dev/urandom, which a bare root lacks.
    local flags='-C target-feature=+crt-static --cfg getrandom_backend="linux_getrandom"'
    # With --target, the flags do not apply to procedural macros, which cannot be static.
    RUSTFLAGS="${RUSTFLAGS:-} $flags" \
        cargo rustc --manifest-path "$repository/cli/Cargo.toml" --target-dir "$target_dir" --locked \
        --profile dist --bin dfnode --target "$target" -- -C "link-arg=$here/static/resolver.c"
    binary=$target_dir/$target/dist/dfnode
}

# Replaces `binary` with a stripped copy. Sets `version`, `commit`, and `glibc`: the oldest version of that library
# that the binary runs with, or nothing if it is static.
inspect_binary() {
    local named=$binary pattern='^dfnode ([^ ]+) \((.+)\)$'
    binary=$work/dfnode
    "${cross}strip" --remove-section=.comment -o "$binary" "$named"
    chmod 755 "$binary"
    [[ $(dfnode --version) =~ $pattern ]] || fail "$named does not print dfnode's version and commit"
    version=${BASH_REMATCH[1]} commit=${BASH_REMATCH[2]}
    glibc=$(LC_ALL=C readelf -V "$binary" | sed -n 's/.*Name: GLIBC_\([0-9]*\.[0-9]*\).*/\1/p' | sort -V | tail -1)
}

dfnode() { "${emulator[@]}" "$binary" "$@"; }
