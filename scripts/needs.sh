# shellcheck shell=bash
# Functions that the scripts share. Each need_… function names a missing tool in one line. Source this file.

export LAST_RELEASE=8b82fadf

fail() {
    echo "$1" >&2
    exit 1
}

# Prints the comment at the top of the running script, and ends it.
usage() {
    sed -n '2,/^[^#]/s/^# \?//p' "${1:-$(basename "$0")}"
    exit 64
}

# Runs a command below a heading, and prints how long it took.
step() {
    local start=$SECONDS
    printf '\n== %s\n' "$*"
    "$@"
    printf -- '-- %s took %d s\n' "${*:1:2}" $((SECONDS - start))
}

# run_stages COMMAND NAME...: calls each function stage_NAME, also after one has failed. Then it prints how COMMAND repeats
# the failed ones.
run_stages() {
    local stage failed=()
    for stage in "${@:2}"; do
        # In a condition, the shell would ignore each failure within the stage.
        set +e
        (
            set -e
            step "stage_$stage"
        )
        [ $? = 0 ] || failed+=("$stage")
        set -e
    done
    [ ${#failed[@]} = 0 ] || fail "${#failed[@]} of $(($# - 1)) stages have failed. To repeat only those: $1 ${failed[*]}"
}

# project_version [CHECKOUT]
project_version() {
    sed -n 's/^version = "\(.*\)"/\1/p' "${1:-.}/Cargo.toml"
}

# The version in Cargo.toml, or a later one.
need_rust() {
    local wanted present
    wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    hash cargo rustc 2>/dev/null || fail "Rust is missing: install version $wanted or later as https://rustup.rs says"
    present=$(rustc --version | cut -d' ' -f2)
    [ "$(printf '%s\n' "$wanted" "$present" | sort -V | head -1)" = "$wanted" ] ||
        fail "Rust $present is too old: this needs $wanted or later; run 'rustup update', or install it as https://rustup.rs says"
}

# has_rust_target TARGET
has_rust_target() {
    [ -d "$(rustc --print target-libdir --target "$1")" ]
}

# It links every Rust program.
need_c_compiler() {
    has_c_compiler || fail "a C compiler or its library is missing: on Debian, install gcc and libc6-dev"
}

has_c_compiler() {
    cc -x c -o /dev/null - <<<'int main(void) { return 0; }' 2>/dev/null
}

need_node() {
    PATH=$PATH:$TEST_TOOLS/nodejs/bin
    hash node npm 2>/dev/null || fail "Node is missing: install version 26 or later, with npm"
}

need_java() {
    hash javac jar mvn 2>/dev/null || fail "Maven or a JDK is missing: on Debian, install maven and default-jdk-headless"
}

need_linters() {
    { cargo fmt --version && cargo clippy --version; } &>/dev/null || fail "rustfmt or clippy is missing: run 'rustup component add rustfmt clippy'"
}

need_conda() {
    conda_installer=$(type -p micromamba mamba conda | head -1) || true
    [ -n "$conda_installer" ] || fail "micromamba is missing: install it as https://mamba.readthedocs.io says, and try again"
}

# create_conda_prefix FOLDER PACKAGE...: replaces the folder with these packages from conda-forge.
create_conda_prefix() {
    need_conda
    rm -rf "$1"
    "$conda_installer" create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "${@:2}" >/dev/null
}

# The trials of an installation and of an upgrade take their source from Git.
need_checkout() {
    command -v git >/dev/null || fail "Git is missing: on Debian, install git"
    [ -e .git ] || fail "this is no Git checkout: run this in a clone of the repository"
}

# is_published CRATE
is_published() {
    ! grep -qs '^publish = false' {crates,crates/laboratory,crates/testing,.}/"${1#fencepost-}/Cargo.toml"
}

# invalidate_our_crates TARGET_FOLDER: makes cargo build them again. It compares only the times of our files, so it could accept
# the result of another checkout. Its records are in `build`.
invalidate_our_crates() {
    [ ! -d "$1" ] || find "$1" -regex '.*/build/\(fencepost\|tickets\)[^/]*' -prune -exec rm -r {} +
}

# limit_code_size PROGRAM KILOBYTES: fails if the program has more machine code. Build time follows that size, and the size
# does not depend on the machine's speed. Each limit is about a tenth above today's size on x86-64.
limit_code_size() {
    local size
    size=$(size -A "$1" | awk '$1 == ".text" { print int($2 / 1000) }')
    echo "${1##*/} has $size kB of code; the limit is $2 kB"
    [ "$size" -le "$2" ] || fail "the code has grown: see docs/contributing/measuring.md#code-size"
}

TEST_TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/fencepost-tests

# Lets the tests find what scripts/testing/install-test-tools has installed.
use_test_tools() {
    local tool
    for tool in actionlint cargo-deny deno denokv kvrocks lychee mdbook opentofu seaweedfs temporalio-cli; do PATH=$PATH:$TEST_TOOLS/$tool/bin; done
    PATH=$TEST_TOOLS/kubernetes-client/bin:$TEST_TOOLS/kubernetes-server/bin:$PATH # both of one version
    PATH=$PATH:$TEST_TOOLS/minio-server/bin:$TEST_TOOLS/azurite/node_modules/.bin:$TEST_TOOLS/nodejs/bin
    export OLD_MINIO=${OLD_MINIO:-$TEST_TOOLS/old/minio-server/bin/minio}
    export NEWER_ZOOKEEPER=${NEWER_ZOOKEEPER:-$TEST_TOOLS/newer/usr/share/java}
    export NEWER_REDIS=${NEWER_REDIS:-$TEST_TOOLS/redis-server/bin:$TEST_TOOLS/valkey-server/bin}
    export ORACLE_MYSQL=${ORACLE_MYSQL:-$TEST_TOOLS/mysql-client/bin/mysql}
    export ORACLE_MYSQLD=${ORACLE_MYSQLD:-$TEST_TOOLS/mysql-server/bin/mysqld}
}

# use_python_tools FOLDER [REQUIREMENTS]: activates a virtual environment there, by default with the packages of tests and benchmarks.
use_python_tools() {
    export VIRTUAL_ENV=$1
    local tools=${2:-python/tests/requirements.txt}
    if ! cmp -s "$tools" "$VIRTUAL_ENV/requirements.txt"; then
        rm -rf "$VIRTUAL_ENV"
        python3 -m venv "$VIRTUAL_ENV" &>/dev/null || fail "Python 3 with venv and pip is missing: on Debian, install python3-venv"
        "$VIRTUAL_ENV/bin/pip" install --quiet --no-compile --disable-pip-version-check --requirement "$tools"
        cp "$tools" "$VIRTUAL_ENV/"
    fi
    export PATH=$VIRTUAL_ENV/bin:$PATH
}

# Compilers, servers and tests each report a full disk in their own words, and often far from the end. The argument is an exit code.
tell_full_disk_after() {
    local free folder
    [ "$1" != 0 ] || return 0
    for folder in "${CARGO_TARGET_DIR:-target}" target "${TMPDIR:-/tmp}" /var; do
        until [ -e "$folder" ]; do folder=$(dirname "$folder"); done
        free=$(df --output=avail -BM "$folder" | tail -1 | tr -dc 0-9)
        [ "$free" -lt 200 ] || continue
        echo "the disk of $(realpath "$folder") is full ($free MB left): make room there" >&2
        return
    done
}

policy=/usr/sbin/policy-rc.d

# As root, or with sudo when it asks for no password.
as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

# Debian starts a server as soon as it is installed, and at each boot. The tests need the program and not the service.
install_packages() {
    # It forbids only the starts of this installation, so it does no harm if a kill leaves it behind.
    local ours=$'#!/bin/sh\n[ -z "$FENCEPOST_STARTS_NO_SERVICE" ] || exit 101' outcome=0 package
    if [ ! -e "$policy" ]; then
        as_root tee "$policy" <<<"$ours" >/dev/null
        as_root chmod +x "$policy"
    fi
    as_root apt-get update -q || true # an old list may do
    as_root env DEBIAN_FRONTEND=noninteractive FENCEPOST_STARTS_NO_SERVICE=yes apt-get install -q -y --no-install-recommends "$@" || outcome=$?
    [ "$(cat "$policy")" != "$ours" ] || as_root rm "$policy"
    for package; do
        case $package in
        redis-server | postgresql | pgbouncer | pgpool2 | etcd-server | nginx | haproxy | prometheus)
            # There may be no systemd.
            if as_root systemctl disable "${package/etcd-server/etcd}" &>/dev/null; then
                echo "The service of $package is disabled, and does not start at boot."
            fi
            ;;
        esac
    done
    return "$outcome"
}
