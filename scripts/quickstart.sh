#!/bin/bash
# quickstart.sh: the main job on a temporary folder. KEEP=1 leaves the cluster running and says how to use it.
set -euo pipefail
. "$(dirname "$0")/temporary-cluster.sh"

start

say "fio fio-jobs/seq-write.fio --directory=./mnt"
# What the file says counts more than the command line.
sed -E 's/^size=.*/size=256m/; s/^runtime=.*/runtime=3/' "$here/fio-jobs/seq-write.fio" > "$work/seq-write.fio"
fio "$work/seq-write.fio" --directory="$work/mnt" | grep -E 'WRITE:|READ:|err='

use_s3

say "holdfast status --data ./data"
"$holdfast" status --data "$work/data"

say "holdfast admin sync ./mnt"
"$holdfast" admin sync "$work/mnt"

say "holdfast bench ceiling --data ./data --mount ./mnt --out report/ --quick"
mkdir -p "$here/report"
"$holdfast" bench ceiling --data "$work/data" --mount "$work/mnt" --out "$here/report" --quick
echo "the report is in report/: results.json, report.md, report.html"

[ "${KEEP:-}" != 1 ] || keep_running
