#!/bin/bash
# publish.sh DIST REPOSITORY: pushes the images of a release as REPOSITORY:VERSION, and its chart to REPOSITORY/charts.
# DIST has the files of `make dist` for one or more architectures. Log in with buildah and helm first.
set -euo pipefail
[ $# = 2 ] || { echo "usage: $0 DIST REPOSITORY" >&2; exit 2; }
dist=$(realpath -e "$1")
# Registries accept no capitals.
repository=${2,,}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tar -C "$work" -xf "$dist"/holdfast-*.tgz
version=$(sed -n 's/^version: //p' "$work/holdfast/Chart.yaml")

buildah=(buildah --root "$work/images" --runroot "$work/run" --storage-driver vfs)
"${buildah[@]}" manifest create release > /dev/null
for image in "$dist"/holdfast-image-"$version"-*.tar; do
  "${buildah[@]}" manifest add release "oci-archive:$image" > /dev/null
done
"${buildah[@]}" manifest push --all release "docker://$repository:$version"

# The published chart uses the published image.
sed -i -e "s|^  repository: localhost/holdfast$|  repository: $repository|" -e "s|^  tag: latest$|  tag: \"$version\"|" \
  -e '/^# `make image` builds this image/d' "$work/holdfast/values.yaml"
helm package "$work/holdfast" --destination "$work" > /dev/null
helm push "$work/holdfast-$version.tgz" "oci://$repository/charts"
