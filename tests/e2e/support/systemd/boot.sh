#!/bin/bash
# boot.sh ROOT DIR PACKAGES CAPABILITIES [NAME=DEVICE]...: becomes the systemd of one machine. See machine.py.
# ROOT is the shared Debian root, and DIR/upper has the machine's changes to it. Each DEVICE appears as /run/disks/NAME.
set -euo pipefail
[ $$ = 1 ] || { echo "$0 must be process 1 of new namespaces" >&2; exit 1; }
lower=$1 own=$2 packages=$3 capabilities=$4
shift 4

mount -t overlay overlay -o "lowerdir=$lower,upperdir=$own/upper,workdir=$own/scratch" "$own/root"
cd "$own/root"
mount --bind -o ro "$packages" media

# The kernel's settings belong to the real machine.
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup

# The machine sees no device but its own disks.
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty,fuse} dev
chmod 666 dev/fuse
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
ln -s pts/ptmx dev/ptmx

mount -t tmpfs -o mode=755 tmpfs run
# The journal tells boots apart by this id.
cat proc/sys/kernel/random/uuid > run/boot_id
mount --bind -o ro run/boot_id proc/sys/kernel/random/boot_id

mkdir run/disks
for disk in "$@"; do
  [ "${disk#*=}" = slow ] || { cp -a "${disk#*=}" dev && chgrp disk "./${disk#*=}" && chmod 660 "./${disk#*=}"; }
  ln -s "${disk#*=}" "run/disks/${disk%%=*}"
done

# Copies of other tests' mounts would keep those filesystems alive.
pivot_root . mnt
hash -r
umount --lazy --no-canonicalize /mnt
# On a real machine, systemd does this itself. A unit's sandbox then sees the disks that are mounted later.
mount --make-rshared /

echo "in its own root"
exec setpriv --bounding-set "$capabilities" env -i container=holdfast-test /lib/systemd/systemd
