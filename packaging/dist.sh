#!/bin/bash
# dist.sh BINARY OUT: fills the empty directory OUT with the files of a release and their checksums.
set -euo pipefail
umask 022
[ $# = 2 ] || { echo "usage: $0 BINARY OUT" >&2; exit 2; }
binary=$(realpath -e "$1")
out=$2
packaging=$(dirname "$(realpath "$0")")
[ ! -e "$out" ] || [ -z "$(ls -A "$out")" ] || { echo "$out is not empty" >&2; exit 1; }
version=$("$binary" --version | cut -d' ' -f2)
for key in version appVersion; do
  grep -qxF "$key: $version" "$packaging/helm/holdfast/Chart.yaml" || { echo "Chart.yaml needs \"$key: $version\"" >&2; exit 1; }
done
"$packaging/refuse-new-glibc.sh" "$binary"
# OUT gets nothing unless every step succeeds.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$packaging/image.py" "$binary" "$work" > /dev/null
mv "$work/holdfast-image.tar" "$work/holdfast-image-$version-linux-$(uname -m).tar"
"$packaging/build.sh" "$binary" "$work" > /dev/null
"$packaging/rpm.sh" "$work"/*.deb "$work" > /dev/null
# GitHub would replace the tilde of a prerelease in the file's name, which SHA256SUMS could then not find.
for package in "$work"/*.deb "$work"/*.rpm; do
  name=${package##*/}
  [[ $name != *~* ]] || mv "$package" "$work/${name//\~/.}"
done
# A chart without dependencies is a plain archive of its directory, so this needs no Helm.
# It names the chart's files, because an operator's values file in that directory may hold secrets.
(cd "$packaging/helm" && tar --owner=0 --group=0 --mode=u=rwX,go=rX -czf "$work/holdfast-$version.tgz" \
  holdfast/{Chart.yaml,values.yaml,values.schema.json} holdfast/templates/*.{yaml,tpl,txt})
(cd "$work" && sha256sum holdfast* > SHA256SUMS)

mkdir -p "$out"
mv "$work"/* "$out"
ls -d "$out"/*
