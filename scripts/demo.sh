#!/bin/bash
# demo.sh: shows the mount, S3, the loss of two disks and the console on a temporary cluster. KEEP=1 leaves it running.
# It prints no rates, because `make demo` gives it a test build.
set -euo pipefail
. "$(dirname "$0")/temporary-cluster.sh"

start
use_s3

say "stop it, and delete two of its six disks: rm -r ./data/osd.1 ./data/osd.4"
kill -TERM "$pid"
wait "$pid"
rm -r "$work/data/osd.1" "$work/data/osd.4"
start

say "cmp big.bin ./mnt/big.bin"
cmp "$work/big.bin" "$work/mnt/big.bin"
echo "every byte is intact"

say "holdfast status --data ./data"
"$holdfast" status --data "$work/data"

if [ "${KEEP:-}" = 1 ]; then
  keep_running
  exit
fi

say "holdfast console --data ./data"
"$holdfast" console --bucket home --data "$work/data"
if [ -t 0 ]; then
  read -rp "Open the link in a browser. Press Enter to stop and delete the cluster. " || true
fi
