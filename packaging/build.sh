#!/bin/bash
# build.sh BINARY OUT: packages a holdfast binary built on this machine as a .deb and a tarball in OUT.
set -euo pipefail
umask 022
[ $# = 2 ] || { echo "usage: $0 BINARY OUT" >&2; exit 2; }
for tool in dpkg-deb dpkg-shlibdeps strip; do
  command -v "$tool" > /dev/null || { echo "$tool is missing: apt-get install dpkg-dev" >&2; exit 1; }
done
binary=$(realpath -e "$1")
"$(dirname "$0")/refuse-test-build.sh" "$binary"
mkdir -p "$2"
out=$(realpath "$2")
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
identity=$("$binary" --version | tr -d '()')
read -r _ version built_from <<< "$identity"
# The date orders the builds of one version, and the commit names the binary's source.
commit=$(TZ=UTC git log -1 --abbrev=8 --date=format-local:%Y%m%d%H%M --format=+git%cd.%h "${built_from%-dirty}" -- 2> /dev/null || true)
deb_version=${version/-/\~}$commit
# The generated usage lines depend on this variable.
unset HOLDFAST_DATA

# stage DIR PREFIX: fills DIR with the files that will be installed under PREFIX.
stage() {
  local dir=$1 prefix=$2 share=$1/share
  mkdir -p "$dir"/{bin,sbin,lib/systemd/system} "$share"/{holdfast,doc/holdfast,bash-completion/completions,fish/vendor_completions.d}
  install "$work/holdfast" "$dir/bin"
  # mount(8) chooses its helper by the type in /etc/fstab or, for a remount, in the mount table.
  for type in holdfast fuse.holdfast fuseblk.holdfast; do
    ln -s ../bin/holdfast "$dir/sbin/mount.$type"
  done
  for type in fuse.holdfast fuseblk.holdfast; do
    ln -s ../bin/holdfast "$dir/sbin/umount.$type"
  done
  for unit in *.service *.target; do
    sed "s|@PREFIX@|$prefix|" "$unit" > "$dir/lib/systemd/system/$unit"
  done
  install -D -m 644 service-record.conf "$dir/lib/systemd/system/holdfast.service.d/record.conf"
  install -D -m 644 service-record.conf "$dir/lib/systemd/system/holdfast-node.service.d/record.conf"
  install -D -m 644 mount-record.conf "$dir/lib/systemd/system/holdfast-mount@.service.d/record.conf"
  sed "s|@PREFIX@|$prefix|" alerts.yml > "$share/holdfast/alerts.yml"
  cp --no-preserve=mode -r holdfast.env node.toml mount.toml dashboard.json compose.yaml ../fio-jobs "$share/holdfast"
  install -D -m 644 holdfast.sysusers "$dir/lib/sysusers.d/holdfast.conf"
  ./manual.sh "$share/doc/holdfast"
  cp --no-preserve=mode ../LICENSE "$share/doc/holdfast/copyright"
  cp "$work"/notices/* "$share/doc/holdfast"
  "$binary" generate man "$share/man/man1"
  install -D -m 644 -t "$share/man/man8" mount.holdfast.8
  gzip -9n "$share"/man/man?/*
  "$binary" generate completions bash > "$share/bash-completion/completions/holdfast"
  "$binary" generate completions fish > "$share/fish/vendor_completions.d/holdfast.fish"
  mkdir -p "$share/zsh/site-functions"
  "$binary" generate completions zsh > "$share/zsh/site-functions/_holdfast"
}

./notices.py "$work/notices"

# Symbols stay, so that backtraces name functions.
strip --strip-debug -o "$work/holdfast" "$binary"

name=holdfast-$version-linux-$(uname -m)
stage "$work/$name" /usr/local
tar -C "$work" --owner=0 --group=0 --sort=name -czf "$out/$name.tar.gz" "$name"

root=$work/debian/holdfast
stage "$root/usr" /usr
mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
install -D -t "$root/DEBIAN" postinst prerm postrm
# dpkg-shlibdeps requires a debian/control file, even an empty one.
# A GCC from outside Debian can put its own libgcc first in the loader's cache, and no package owns that file.
depends=$(cd "$work" && touch debian/control && dpkg-shlibdeps -l"/lib/$(dpkg-architecture -qDEB_HOST_MULTIARCH)" -O "$root/usr/bin/holdfast")
cat > "$root/DEBIAN/control" <<CONTROL
Package: holdfast
Version: $deb_version
Architecture: $(dpkg --print-architecture)
Maintainer: ${DEBFULLNAME:-Holdfast maintainers} <${DEBEMAIL:-root@localhost}>
Installed-Size: $(du -sk "$root/usr" | cut -f1)
Depends: ${depends#shlibs:Depends=}
Recommends: fio, fuse3
Section: admin
Priority: optional
Description: erasure-coded object store with S3 and a POSIX mount
 Holdfast spreads data over the disks of one or more machines and serves the
 same namespace through S3 and FUSE.
CONTROL
dpkg-deb --root-owner-group -Zgzip --build "$root" "$out" > /dev/null
ls "$out/$name.tar.gz" "$out/holdfast_$deb_version"_*.deb
