#!/bin/sh
# Runs a compiler, and replaces the LLVM passes of opt-level 1. Inlining and keeping values in registers give most of that level's speed.
# Cargo does not notice an edit of this file: remove target/ci afterwards.
# A workspace crate goes to its own wrapper first.
[ "$1" != "${RUSTC_WORKSPACE_WRAPPER-}" ] || exec "$@"
case " $* " in
  *" opt-level=1 "*) ;;
  *) exec "$@" ;;
esac
exec "$@" -C no-prepopulate-passes -C 'passes=cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce' \
  -C llvm-args=-fast-isel -C llvm-args=-inline-threshold=60
