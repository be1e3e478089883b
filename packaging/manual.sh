#!/bin/bash
# manual.sh DIR: writes the README, the changelog and the manual into DIR, without the developers' book.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 DIR" >&2; exit 2; }
source=$(dirname "$0")/..
docs=$1/docs

mkdir -p "$1"
cp --no-preserve=mode -r "$source"/{README.md,CHANGELOG.md,docs} "$1"
rm -r "$docs"/{design,dev}

# Each redirect of book.toml becomes a short page.
sed -nE 's|^"/(.*)\.html#?(.*)" = "(.*)\.html(.*)"$|\1.md \3.md\4 \2|p' "$source/book.toml" | while read -r page target heading; do
  mkdir -p "$(dirname "$docs/$page")"
  if [ -z "$heading" ]; then
    printf '# This page has moved\n\nSee [%s](%s).\n' "its new place" "$target" > "$docs/$page"
  else
    title=${heading//-/ }
    printf '\n## %s\n\nSee [%s](%s).\n' "${title^}" "its new place" "$target" >> "$docs/$page"
  fi
done

# `holdfast dump --help` of released packages names this page.
mkdir -p "$docs/dev/formats"
printf '# This page has moved\n\nSee [%s](%s), or [%s](%s).\n' \
  "the common key prefixes" ../../recover/the-metadata.md#inspecting-stored-records \
  "the whole format" ../../dev/formats/metadata.md > "$docs/dev/formats/metadata.md"

# A link into the developers' book becomes the path of that page.
# shellcheck disable=SC2016
find "$1" -name '*.md' -exec sed -i -E \
  's,\[([^]]*)\]\((\.\./|docs/)*((design|dev)/[^)#]*)[^)]*\),\1 (`docs/\3` in the source),g' {} +
