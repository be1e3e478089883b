#!/bin/bash
# Runs the tests of the crates with unsafe code or shared state under sanitizers: tests/sanitizers/run.sh [address|thread|both, default both] [CRATE...]
#
# Each sanitizer must first report the bug in planted/. The crate name `planted` runs only that check.
# The thread sanitizer needs the standard library's source (`scripts/deps.sh .venv sanitizers`), because it cannot see precompiled locks.
set -euo pipefail
cd "$(dirname "$0")/../.."
which=${1:-both}
shift || true
crates=("$@")
# io_uring, aligned buffers and devices; the kernels of the codes; the loop on /dev/fuse (its mounts need root and are not made here);
# the state's guard over redb; the sockets of the S3 door. The serving threads share the state of the VFS, the stripe client and the OSDs.
[ ${#crates[@]} -gt 0 ] || crates=(holdfast-objstore-base holdfast-objstore-ec holdfast-fs-fuse holdfast-meta-server holdfast-objstore-s3
    holdfast-fs-vfs holdfast-objstore-client holdfast-objstore-osd)
case $which in address | thread | both) ;; *) echo "usage: $0 [address|thread|both] [CRATE...]" >&2; exit 2 ;; esac
# Stable Rust ships the sanitizers, but their flags are unstable.
export RUSTC_BOOTSTRAP=1 RUSTC_WORKSPACE_WRAPPER= CARGO_INCREMENTAL=0
# Reports name functions. CARGO_PROFILE_CI_DEBUG=line-tables-only adds line numbers, and slows the build.
export CARGO_PROFILE_CI_CODEGEN_UNITS=1
export ASAN_OPTIONS=detect_leaks=${HOLDFAST_LEAKS:-0}:detect_stack_use_after_return=1 TSAN_OPTIONS=halt_on_error=1
library=$(rustc --print sysroot)/lib/rustlib/src/rust/library
if [ ! -d "$library" ]; then
    library=${VENV:-$PWD/.venv}/rust-src-$(rustc -V | cut -d' ' -f2)/lib/rustlib/src/rust/library
    # Cargo has no other setting for a source outside the toolchain.
    export __CARGO_TESTS_ONLY_SRC_ROOT=$library
fi

sanitize() {
    # Build scripts and macros run on the host and are left as they are: that is what --target is for.
    local kind=$1 options=(--locked --target host-tuple --target-dir "${CARGO_TARGET_DIR:-target}/sanitize-$1") report
    if [ "$kind" = thread ]; then
        [ -d "$library" ] || { echo "skipped: the thread sanitizer needs rust-src"; return; }
        options+=(-Zbuild-std)
    fi
    export RUSTFLAGS=-Zsanitizer=$kind
    echo "--- $kind sanitizer: ${crates[*]}"
    local planted=(cargo run "${options[@]}" --manifest-path tests/sanitizers/planted/Cargo.toml)
    "${planted[@]}" correct
    if report=$("${planted[@]}" "$kind" 2>&1) || [[ $report != *"SUMMARY: ${kind^}Sanitizer"* ]]; then
        echo "the $kind sanitizer missed its planted bug: $report" >&2
        exit 1
    fi
    [ "${crates[*]}" = planted ] || cargo test "${options[@]}" --profile=ci --no-fail-fast --lib --tests "${crates[@]/#/-p}"
}

for kind in ${which/both/address thread}; do
    sanitize "$kind"
done
