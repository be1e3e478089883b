#!/bin/bash
# redirects.sh DIR: writes the redirects of book.toml as short pages into DIR, which is a copy of the manual.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 DIR" >&2; exit 2; }

sed -nE 's|^"/(.*)\.html#?(.*)" = "(.*)\.html(.*)"$|\1.md \3.md\4 \2|p' "$(dirname "$0")/../book.toml" | while read -r page target heading; do
  mkdir -p "$(dirname "$1/$page")"
  if [ -z "$heading" ]; then
    printf '# This page has moved\n\nSee [%s](%s).\n' "$target" "$target" > "$1/$page"
  else
    title=${heading//-/ }
    printf '\n## %s\n\nSee [%s](%s).\n' "${title^}" "$target" "$target" >> "$1/$page"
  fi
done
