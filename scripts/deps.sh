#!/bin/bash
# deps.sh VENV [SET]: installs the missing packages of one set.
#   build        gcc and protoc
#   toolchain    build, plus clippy and rustfmt
#   image        what `make image` copies into the image, and strip
#   dist         image, plus the tools for Debian packages and RPMs
#   book         mdBook
#   quickstart   the default: what the quickstart and the scripts use
#   test         quickstart, plus what `make test` uses
#   kubernetes   what `make k8s-demo` uses
#   sanitizers   the source of Rust's standard library
# The long suites use these sets. Each includes `test`.
#   clients            Chromium, Prometheus, runc, Docker Compose, OpenTofu, Samba, Ganesha, mdBook and more S3 clients
#   cluster-peers      CephFS and GlusterFS, for the benchmark on limited links
#   databases          MariaDB and PostgreSQL
#   minio              MinIO and its client
#   mpi                MPICH
#   qemu-img           QEMU's tools for disk images
#   kernel             QEMU and cryptsetup
#   exports            QEMU, and a Debian root with the NFS and SMB servers and keepalived, if this user is root
#   arm64              QEMU, a cross compiler, and the kernel and programs of an arm64 guest
#   systemd            a Debian root with systemd, if this user is root
#   kubernetes-tests   the set `kubernetes`, if this user can install it
#   full               all of them
set -euo pipefail
venv=${1:-}
set=${2:-quickstart}
sets='build|toolchain|image|dist|book|quickstart|kubernetes|test|sanitizers|clients|cluster-peers|databases|minio|mpi|qemu-img|kernel|exports|arm64|systemd|kubernetes-tests|full'
[[ -n $venv && $set =~ ^($sets)$ ]] || { echo "usage: $0 VENV [$sets]" >&2; exit 2; }

# wants SET...: whether one of these sets, or `full`, was asked for.
wants() { [[ " $* full " == *" $set "* ]]; }

missing=()
# need COMMAND PACKAGE...
need() { PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null 2>&1 || missing+=("${@:2}"); }

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

apt_install() {
  [ ${#missing[@]} -gt 0 ] || return 0
  echo "installing: ${missing[*]}"
  command -v apt-get >/dev/null && as_root apt-get update -qq &&
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null && return
  echo "please install: ${missing[*]}" >&2
  return 1
}

PYTHON_MIN=$(cat "$(dirname "$0")/../.python-version")
is_recent() { "$1" -c "import sys; sys.exit(sys.version_info < (${PYTHON_MIN/./, }))" 2>/dev/null; }

# Creates the virtual environment, or replaces the Python and the packages of one that is too old.
make_venv() {
  ! { [ -x "$venv/bin/pip" ] && is_recent "$venv/bin/python"; } || return 0
  is_recent python3 || { echo "the scripts and the tests need Python $PYTHON_MIN or newer as python3" >&2; return 1; }
  rm -rf "$venv"/.holdfast* "$venv"/bin/python* "$venv"/lib/python3.*
  python3 -m venv "$venv"
}

# pip_install STAMP REQUIREMENT...
pip_install() {
  local stamp=$venv/$1
  shift
  [ "$(cat "$stamp" 2>/dev/null)" != "$*" ] || return 0
  echo "installing into $venv: $*"
  "$venv/bin/pip" install -q --disable-pip-version-check --no-compile "$@"
  echo "$*" > "$stamp"
}

# npm_install DIRECTORY PACKAGE@VERSION...
npm_install() {
  local prefix=$venv/$1
  shift
  [ "$(cat "$prefix/.holdfast" 2>/dev/null)" != "$*" ] || return 0
  echo "installing into $prefix: $*"
  mkdir -p "$prefix"
  npm install --prefix "$prefix" --loglevel error --no-audit --no-fund --ignore-scripts "$@"
  echo "$*" > "$prefix/.holdfast"
}

# conda_install DIRECTORY PROGRAM PACKAGE...: installs from conda-forge into a directory of the virtual environment.
conda_install() {
  local conda
  ! PATH=$venv/$1/bin:$PATH command -v "$2" >/dev/null || return 0
  if conda=$(type -P micromamba mamba conda | head -1 || true) && [ -n "$conda" ]; then
    "$conda" create -y -q -p "$(realpath "$venv")/$1" --override-channels -c conda-forge "${@:3}"
  else
    echo "$2 comes from conda-forge and needs micromamba: its tests will be skipped" >&2
  fi
}

# extract DIRECTORY PACKAGE...: unpacks Debian packages without installing them. Installing a server would also start a system service.
extract() (
  target=$(realpath -m "$1") packages=("${@:2}")
  echo "unpacking into $venv: ${packages[*]}"
  scratch=$(mktemp -d) && trap 'rm -rf "$scratch"' EXIT && cd "$scratch" || exit
  download() { apt-get download -qq "${packages[@]}"; }
  download 2>/dev/null || { as_root apt-get update -qq && download; } || exit
  for package in ./*.deb; do dpkg-deb -x "$package" files || exit; done
  rm -rf "$target" && mv files "$target"
)

# unpack SERVER TOOL PACKAGE...: copies two programs into the virtual environment.
unpack() {
  [ -x "$venv/bin/$1" ] && [ -x "$venv/bin/$2" ] && return
  extract "$venv/unpacked" "${@:3}" && install "$venv/unpacked/usr/bin/"{"$1","$2"} "$venv/bin" && rm -r "$venv/unpacked"
}

# unpack_tree DIRECTORY PACKAGE...: unpacks packages, and the dependencies that this machine lacks, into the virtual environment.
unpack_tree() {
  local packages
  [ ! -d "$venv/$1" ] || return 0
  packages=$(apt-get install -s --reinstall --no-install-recommends "${@:2}" | awk '$1 == "Inst" { print $2 }') || return
  # shellcheck disable=SC2086
  extract "$venv/$1" $packages
}

# Unpacks Samba 4.22, which lets clients cache directories. Private lists keep the backports out of this machine's apt.
unpack_samba_backport() (
  [ ! -d "$venv/samba-backport" ] || exit 0
  state=$(mktemp -d) && trap 'rm -rf "$state"' EXIT
  mkdir -p "$state/lists/partial" && chmod 755 "$state"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bookworm-backports main" > "$state/sources.list"
  export APT_CONFIG=$state/apt.conf
  echo "Dir::State::lists \"$state/lists\"; Dir::Cache \"$state\"; Dir::Etc::sourcelist \"$state/sources.list\";" > "$APT_CONFIG"
  echo 'APT::Default-Release "bookworm-backports";' >> "$APT_CONFIG"
  if ! grep -qx VERSION_CODENAME=bookworm /etc/os-release || ! apt-get update -qq; then
    echo "the tests of Samba 4.22 need the backports of Debian 12, and will be skipped" >&2
    exit 0
  fi
  unpack_tree samba-backport samba samba-common smbclient
)

# Unpacks a kernel with 16 KiB pages and a guest's programs. Private lists keep arm64 out of this machine's apt.
unpack_arm64() (
  [ ! -d "$venv/arm64/guest" ] || exit 0
  state=$(mktemp -d) && trap 'rm -rf "$state"' EXIT
  rm -rf "$venv/arm64" && mkdir -p "$venv/arm64" "$state/lists/partial" && chmod 755 "$state"
  export APT_CONFIG=$state/apt.conf
  echo "Dir::State::lists \"$state/lists\"; Dir::Cache \"$state\";" > "$APT_CONFIG"
  echo 'APT::Architecture "arm64"; APT::Architectures { "arm64"; }; Dir::State::status "/dev/null";' >> "$APT_CONFIG"
  apt-get update -qq
  if ! apt-cache show linux-image-6.12-arm64-16k >/dev/null 2>&1; then
    echo "the arm64 tests need Debian 12, and will be skipped" >&2
    exit 0
  fi
  extract "$venv/arm64/kernel" "$(apt-cache depends linux-image-6.12-arm64-16k | awk '$1 == "Depends:" { print $2 }')"
  unpack_tree arm64/guest busybox-static fio python3
)

# The programs that the manual's examples run. debootstrap cannot resolve the virtual package that the first one provides.
MANUAL_PROGRAMS=python3-cffi-backend,awscli,attr,curl,fio,git,jq,openssl,rclone,unzip

# bootstrap_root DIRECTORY PACKAGE,...: installs this machine's release of Debian with systemd, from the mirror that apt uses.
bootstrap_root() {
  local root=$venv/$1 packages=systemd,systemd-sysv,dbus,fuse3,$2 release mirror
  [ "$(cat "$root/.holdfast" 2>/dev/null)" != "$packages" ] || return 0
  release=$(. /etc/os-release && echo "$VERSION_CODENAME")
  # shellcheck disable=SC2016
  mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' "Release: $release" | sed -n 1p)
  [ -n "$mirror" ] || { echo "apt has no source for $release: the tests under systemd will be skipped" >&2; return 0; }
  echo "installing into $root: Debian $release"
  rm -rf --one-file-system "$root" "$root.new"
  # Its mounts, and any process that a package starts, end with these namespaces.
  unshare --mount --uts --ipc --pid --fork --mount-proc \
    debootstrap --variant=minbase --include="$packages" "$release" "$root.new" "$mirror" >/dev/null
  # The machines reach no mirror, and apt would spend seconds on its lists.
  rm -f "$root.new"/var/cache/apt/archives/*.deb "$root.new"/var/lib/apt/lists/*_* "$root.new/etc/apt/sources.list"
  echo "$packages" > "$root.new/.holdfast"
  mv "$root.new" "$root"
}

if wants book clients; then
  conda_install mdbook mdbook mdbook=0.5.2
  [ "$set" != book ] || exit 0
fi

need gcc gcc libc6-dev
need protoc protobuf-compiler libprotobuf-dev
# Debian ships the standard .proto files apart from the compiler.
[[ $(command -v protoc) != /usr/bin/protoc || -e /usr/include/google/protobuf/descriptor.proto ]] || missing+=(libprotobuf-dev)
[ "$set" != build ] || { apt_install; exit; }
if [ "$set" = toolchain ]; then
  apt_install
  { clippy-driver --version && rustfmt --version; } >/dev/null 2>&1 || rustup component add clippy rustfmt
  exit
fi
if [ "$set" = sanitizers ]; then
  version=$(rustc -V | cut -d' ' -f2)
  [[ -d $(rustc --print sysroot)/lib/rustlib/src || -d $venv/rust-src-$version/lib ]] && exit
  # conda-forge gets a release of Rust later than rustup does.
  rustup component add rust-src || conda_install "rust-src-$version" rust-src --no-deps "rust-src=$version" ||
    echo "without rust-src, the thread sanitizer will be skipped" >&2
  exit
fi
! wants dist clients systemd exports || need dpkg-shlibdeps dpkg-dev
! wants dist clients || need rpmbuild rpm
if wants image dist kubernetes kubernetes-tests clients kernel arm64; then
  need busybox busybox-static
  need strip binutils
  need update-ca-certificates ca-certificates
  [[ $set != image && $set != dist ]] || { apt_install; exit; }
fi

need fio fio
need git git
need ip iproute2
need nsenter util-linux
need openssl openssl
need setpriv util-linux
need mkfs.ext4 e2fsprogs
need losetup mount
need umount mount
need fusermount3 fuse3
python3 -c 'import venv, ensurepip' 2>/dev/null || missing+=(python3-venv)
if wants kubernetes kubernetes-tests; then
  need dnsmasq dnsmasq-base
  need nft nftables
fi
if [ "$set" = kubernetes ]; then
  apt_install
  exec "$(dirname "$0")/k8s-deps.sh" "$venv/kubernetes"
fi
if [ "$set" != quickstart ]; then
  need getfacl acl
  need getfattr attr
  need rsync rsync
  need mkfs.btrfs btrfs-progs
  need npm npm
  need openssl openssl
  need rclone rclone
  need restic restic
  need s3cmd s3cmd
  need strace strace
  need tmux tmux
  need xz xz-utils
fi
if wants clients; then
  need chromium chromium
  need rpmlint rpmlint
  need runc runc
  need umoci umoci
  need jq jq
  need unzip unzip
  need systemd-sysusers systemd-standalone-sysusers
fi
if wants mpi; then
  need mpiexec.mpich mpich
  [ -e "/usr/include/$(uname -m)-linux-gnu/mpich/mpi.h" ] || missing+=(libmpich-dev)
fi
if wants qemu-img; then
  need qemu-img qemu-utils
fi
if wants kernel exports; then
  need qemu-system-x86_64 qemu-system-x86
  need /sbin/cryptsetup cryptsetup-bin
  need /usr/bin/python3 python3
fi
if wants arm64; then
  need qemu-system-aarch64 qemu-system-arm
  need aarch64-linux-gnu-gcc gcc-aarch64-linux-gnu
  [ -e /usr/aarch64-linux-gnu/include/stdio.h ] || missing+=(libc6-dev-arm64-cross)
fi
if wants systemd exports; then
  need debootstrap debootstrap
  need ssh-keygen openssh-client
  need strip binutils
fi
if ! apt_install; then
  [[ $set != quickstart && $(id -u) != 0 ]] || exit 1
  echo "continuing without root: tests that run these programs will be skipped" >&2
fi

make_venv
# Exact versions: a resolver left to choose among the releases of the first three searches for minutes.
pip_install .holdfast boto3==1.45.14 botocore==1.45.14 awscli==1.46.3 pytest==9.2.0 pytest-timeout==2.4.0 pytest-xdist==3.9.0
# Without root, the tests that need etcd are skipped if it cannot be downloaded.
[ "$set" = quickstart ] || unpack etcd etcdctl etcd-server etcd-client || [ "$(id -u)" != 0 ]
[ "$set" = quickstart ] || pip_install .holdfast-lint ruff==0.17.8 mypy==2.5.0
[ "$set" = quickstart ] || ! command -v npm >/dev/null || npm_install javascript-lint @biomejs/biome@2.6.13 typescript@7.1.2
# moto's `server` extra would add the libraries of every other AWS service.
[ "$set" = quickstart ] || pip_install .holdfast-s3 moto==5.2.7 flask==3.1.3 flask-cors==6.1.0 werkzeug==3.1.9
[ "$set" = quickstart ] || pip_install .holdfast-grpc grpcio==1.86.1 grpcio-tools==1.86.1 protobuf==7.37.1
if wants clients; then
  unpack prometheus promtool prometheus || [ "$(id -u)" != 0 ]
  unpack_tree exports samba samba-common samba-vfs-modules smbclient nfs-ganesha nfs-ganesha-vfs libnfs-utils || [ "$(id -u)" != 0 ]
  unpack_samba_backport || [ "$(id -u)" != 0 ]
  pip_install .holdfast-arrow pyarrow==27.0.0
  pip_install .holdfast-minio minio==7.2.20
  pip_install .holdfast-receivers aws-lambda-powertools==3.42.3 pydantic==2.14.4 standardwebhooks==1.4.2
  pip_install .holdfast-barman barman==3.20.1 psycopg2-binary==2.9.13
  ! command -v npm >/dev/null || npm_install javascript @aws-sdk/client-s3@3.1203.0 @aws-sdk/lib-storage@3.1203.0
  ! command -v npm >/dev/null || npm_install oidc oidc-provider@9.17.0
  conda_install compose docker-compose docker-compose=5.5.1
  conda_install terraform tofu opentofu=1.11.5 terraform-provider-aws=6.46.0
fi
if wants arm64; then
  rustup target add aarch64-unknown-linux-gnu
  unpack_arm64
fi
if wants systemd && [ "$(id -u)" = 0 ]; then
  bootstrap_root debian-root openssh-server,openssh-client,sudo,rsync,acl,xfsprogs,$MANUAL_PROGRAMS
fi
if wants exports && [ "$(id -u)" = 0 ]; then
  bootstrap_root exports-root kmod,iproute2,procps,python3,nfs-kernel-server,keepalived,nfs-ganesha,nfs-ganesha-vfs,samba,cifs-utils
fi
if wants cluster-peers; then
  # Ceph's telemetry is a module of its manager, which the benchmark never starts. GlusterFS has none.
  unpack_tree cluster-peers ceph-{base,common,fuse,mds,mon,osd} glusterfs-{cli,client,common,server} || [ "$(id -u)" != 0 ]
fi
if wants databases; then
  unpack_tree databases mariadb-server-core mariadb-client-core postgresql-15 postgresql-client-15 || [ "$(id -u)" != 0 ]
fi
if wants clients minio; then
  conda_install mc mc minio-client=2025.08.13.08.35.41
fi
if wants minio; then
  conda_install minio minio minio-server=2025.01.20.14.49.07
fi
if wants kubernetes-tests; then
  # The Kubernetes tests need root, and are skipped without a conda client.
  [[ $(id -u) != 0 || -z $(type -P micromamba mamba conda) ]] || "$(dirname "$0")/k8s-deps.sh" "$venv/kubernetes"
fi
