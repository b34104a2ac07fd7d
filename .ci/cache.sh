# shellcheck shell=bash
# Keeps the compiled dependencies and Python's tools for the next run on this machine. Source this file after scripts/needs.sh.

# with_cache NAME COMMAND...: runs the command with the cache as cargo's target folder. Cargo builds our own crates again.
with_cache() {
    export CARGO_TARGET_DIR=$TEST_TOOLS/$1
    mkdir -p "$TEST_TOOLS"
    exec 9>"$CARGO_TARGET_DIR.lock"
    step flock 9

    # Nothing else removes outdated crates, Python's tools, or the description of the last release's API.
    local versions
    versions=$(rustc --version && python3 --version && cksum Cargo.lock scripts/trials/check-api scripts/testing/all-features)
    [ "$(cat "$CARGO_TARGET_DIR/versions" 2>/dev/null)" = "$versions" ] || rm -rf "$CARGO_TARGET_DIR"
    mkdir -p "$CARGO_TARGET_DIR"
    echo "$versions" >"$CARGO_TARGET_DIR/versions"

    # Cargo compares only the times of our files, so it could accept another clone's result. It must forget our crates.
    find "$CARGO_TARGET_DIR" -regex '.*/\.fingerprint/\(fencepost\|tickets\)-[^/]*' -prune -exec rm -r {} +
    # A test must find no program or file of an earlier run.
    rm -rf "$CARGO_TARGET_DIR"/{tmp,debug/{examples,fencepost*,lib*}}

    # A server that outlives a killed test must not keep the lock.
    "${@:2}" 9>&-
}
