#!/bin/bash
# lint-python.sh VENV: runs ruff on every Python file that ruff.toml does not exempt, and mypy on those of them outside tests/.
set -euo pipefail
bin=$(realpath "$1")/bin
cd -P "$(dirname "$0")/.."
status=0
"$bin/ruff" check || status=1
typed=()
while read -r file; do
  case ${file#"$PWD/"} in
    tests/*) ;;
    *.py) typed+=("$file") ;;
  esac
done < <("$bin/ruff" check --show-files)
"$bin/mypy" --cache-dir target/mypy-cache --disallow-untyped-defs --follow-imports silent --ignore-missing-imports "${typed[@]}" || status=1
exit $status
