#!/bin/bash
# lint-javascript.sh VENV: checks the scripts of the console and the status page: format and lints with Biome, JSDoc types with TypeScript.
set -euo pipefail
bin=$(realpath "$1")/javascript-lint/node_modules/.bin
cd -P "$(dirname "$0")/.."
if ! command -v npm >/dev/null && [ "$(id -u)" != 0 ]; then
  echo "skipped: installing npm needs root"
  exit
fi
status=0
"$bin/biome" check --error-on-warnings fs/daemon/src/admin || status=1
"$bin/tsc" --project fs/daemon/src/admin || status=1
exit $status
