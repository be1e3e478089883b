#!/bin/sh
# Compiles a workspace crate for the tests, with clippy's lints. It makes opt-level 1 cheaper in two ways that a profile cannot express.
# Cargo does not notice an edit of this file: remove target/ci/.fingerprint/holdfast* afterwards.
case " $* " in
  *" opt-level=1 "*) ;;
  *) exec clippy-driver "$@" ;;
esac
case "$CARGO_PKG_NAME $* " in
  # The unit tests of these two would lose more time running than they save in compiling.
  "holdfast-meta-core "* | "holdfast-meta-server "*) ;;
  *" --test "* | *" "*/examples/*.rs" "*) exec clippy-driver "$@" -C opt-level=0 ;;
  # These loop over the bytes of the data.
  "holdfast-objstore-base "* | "faultdisk "*) exec clippy-driver "$@" ;;
esac
# Inlining and keeping values in registers give most of the speed of opt-level 1.
exec clippy-driver "$@" -C no-prepopulate-passes -C 'passes=cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce' \
  -C llvm-args=-fast-isel -C llvm-args=-inline-threshold=60
