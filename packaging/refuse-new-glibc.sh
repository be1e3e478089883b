#!/bin/bash
# refuse-new-glibc.sh BINARY: fails if the binary would not start on RHEL 9, whose glibc is the oldest that a release supports.
set -euo pipefail
supported=2.34
needed=$(objdump -p "$1" | sed -n 's/.* GLIBC_\([0-9.]*\)$/\1/p' | sort -V | tail -1)
if [ "$(printf '%s\n' "$supported" "$needed" | sort -V | tail -1)" != "$supported" ]; then
  echo "$1 needs glibc $needed, and a release must run with $supported. Build it on Debian 12" >&2
  exit 1
fi
