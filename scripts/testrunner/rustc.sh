#!/bin/sh
# Compiles a workspace crate for the tests, with clippy's lints. It makes opt-level 1 cheaper in two ways that a profile cannot express.
# Cargo does not notice an edit of this file: remove target/ci/build/holdfast* afterwards.
case " $* " in
  # Clippy's driver disables rustc's own optimisations and pointer checks. It lints a library's sources when it compiles the unit tests.
  *" --crate-type lib "*) set -- "$@" --cap-lints=warn ;;
  *) set -- clippy-driver "$@" ;;
esac
case " $* " in
  *" opt-level=1 "*) ;;
  *) exec "$@" ;;
esac
case "$CARGO_PKG_NAME $* " in
  # The unit tests of these two would lose more time running than they save in compiling.
  "holdfast-meta-core "* | "holdfast-meta-server "*) ;;
  *" --test "* | *" "*/examples/*.rs" "*) exec "$@" -C opt-level=0 ;;
  # These loop over the bytes of the data.
  "holdfast-objstore-base "* | "faultdisk "*) exec "$@" ;;
esac
# LLVM gives a function with one caller a fixed bonus, which inlines whole call trees into huge functions. Costs and thresholds at 100
# times their usual scale make that bonus small. No pass below needs the alias scopes that inlining would copy.
# `#[inline]` keeps LLVM's usual threshold: the standard library's precondition checks divide unless they are inlined.
inlining='-inline-instr-cost=500 -inline-call-penalty=2500 -inline-threshold=6000 -inlinehint-threshold=32500
  -enable-noalias-to-md-conversion=false'
# The code generator keeps its register allocator, and skips its other optimisations.
backend='-fast-isel -enable-misched=false -disable-cgp -disable-lsr -disable-constant-hoisting -disable-peephole -disable-copyprop
  -disable-machine-cse -disable-machine-licm -disable-postra-machine-licm -disable-machine-sink -disable-postra-machine-sink
  -disable-branch-fold -disable-block-placement -disable-early-taildup -disable-tail-duplicate'
# Inlining and keeping values in registers give most of the speed of opt-level 1.
exec "$@" -C no-prepopulate-passes -C 'passes=cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce' \
  -C "llvm-args=$inlining $backend"
