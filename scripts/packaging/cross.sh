# shellcheck shell=bash
# A Rust that compiles for other systems. Source this file after needs.sh.

# Installs it if necessary, puts it first on the path, and builds in target/cross. conda-forge has no later version with all
# these targets, so pass --ignore-rust-version to cargo.
use_cross_rust() {
    local prefix=$TEST_TOOLS/cross
    local packages=(rust=1.94.0 rust-std-{aarch64-apple-darwin,aarch64-unknown-linux-gnu,x86_64-pc-windows-msvc} actionlint)
    if [ "$(cat "$prefix/installed" 2>/dev/null)" != "${packages[*]}" ]; then
        echo "to install from conda-forge into $prefix: ${packages[*]}"
        create_conda_prefix "$prefix" "${packages[@]}"
        echo "${packages[*]}" >"$prefix/installed"
    fi
    export PATH=$prefix/bin:$PATH CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/cross
}
