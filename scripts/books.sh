#!/bin/bash
# books.sh OUT: builds the manual and the developers' book into OUT. Each has its own sidebar and search.
#
# They share the directory, so that every page keeps its path under docs/ and links between the books work.
# mdBook names each sidebar and search index by its hash, so those files do not collide.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 OUT" >&2; exit 2; }
out=$(realpath -m "$1")
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mdbook build --dest-dir "$out"

# mdBook reads only the SUMMARY.md at the top of its sources.
cp -r docs "$work"
sed -E 's|\]\(|](dev/|; s|dev/\.\./||' docs/dev/SUMMARY.md > "$work/docs/SUMMARY.md"
sed '/^\[output\.html\.redirect\]/,$d' book.toml > "$work/book.toml"
MDBOOK_BOOK__TITLE="Holdfast for developers" mdbook build "$work" --dest-dir "$work/out"

# toc.html is the sidebar of a browser without JavaScript.
mv "$work/out/toc.html" "$work/out/toc-developers.html"
find "$work/out" -name '*.html' -exec sed -i 's|toc\.html"|toc-developers.html"|' {} +
tar -C "$work/out" -c . | tar -C "$out" -x --skip-old-files
