#!/bin/sh
# Cargo's wrapper for `make tune`. A profile setting would do the same, but would also rebuild every dependency.
exec "$@" -C incremental="$(dirname "$0")/../target/tune" -C codegen-units=128
