#!/bin/bash
# rpm.sh DEB OUT: makes an RPM in OUT with the files and the scripts of a Debian package from build.sh.
set -euo pipefail
umask 022
[ $# = 2 ] || { echo "usage: $0 DEB OUT" >&2; exit 2; }
command -v rpmbuild > /dev/null || { echo "rpmbuild is missing: apt-get install rpm" >&2; exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/SOURCES
dpkg-deb --raw-extract "$1" "$root"
mv "$root"/usr/share/zsh/{vendor-completions,site-functions}

# The package owns only the directories that are named after it. The spec lists the manual.
(cd "$root" && find usr -path usr/share/doc/holdfast -prune -o ! -type d -printf '"/%p"\n' -o -path '*holdfast*' -printf '%%dir "/%p"\n') > "$root/files"
rpmbuild -bb --quiet --define "_topdir $work" --define "_buildhost localhost" --define "deb_version $(dpkg-deb --field "$1" Version)" \
  --define "deb_maintainer $(dpkg-deb --field "$1" Maintainer)" "$(dirname "$0")/holdfast.spec" > "$work/log" 2>&1 || { cat "$work/log" >&2; exit 1; }

mkdir -p "$2"
for package in "$work"/RPMS/*/*.rpm; do
  mv "$package" "$2"
  echo "$2/${package##*/}"
done
