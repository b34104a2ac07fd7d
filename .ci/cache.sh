# shellcheck shell=bash
# Keeps the compiled dependencies and Python's tools for the next run on this machine. Source this file after scripts/needs.sh.

# with_cache NAME COMMAND...: runs the command with the cache as cargo's target folder. Cargo builds our own crates again.
with_cache() {
    export CARGO_TARGET_DIR=$TEST_TOOLS/$1
    mkdir -p "$TEST_TOOLS"
    exec 9>"$CARGO_TARGET_DIR.lock"
    step flock 9

    # Nothing else removes outdated crates or Python's tools.
    local versions
    versions=$(rustc --version && python3 --version && cksum Cargo.lock scripts/testing/all-features)
    [ "$(cat "$CARGO_TARGET_DIR/versions" 2>/dev/null)" = "$versions" ] || rm -rf "$CARGO_TARGET_DIR"
    mkdir -p "$CARGO_TARGET_DIR"
    echo "$versions" >"$CARGO_TARGET_DIR/versions"

    invalidate_our_crates "$CARGO_TARGET_DIR"
    # No program, file or log of an earlier run may pass for one of this run.
    rm -rf "$CARGO_TARGET_DIR"/{tmp,test-logs/*.log,debug/{examples,fencepost*,lib*}}

    # A server that outlives a killed test must not keep the lock.
    "${@:2}" 9>&-
}
