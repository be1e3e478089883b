#!/bin/bash
# bench-deps.sh VENV: installs the peers of bench-all.py into VENV. Needs micromamba.
# Redis, MinIO and SeaweedFS come from conda-forge. Install JuiceFS yourself.
set -euo pipefail
venv=$(realpath "${1:?usage: $0 VENV}")
conda() { micromamba create -y -q -p "$venv/$1" --override-channels -c conda-forge "$2"; }

[ -x "$venv/minio/bin/minio" ] || conda minio minio-server=2025.01.20.14.49.07
[ -x "$venv/redis/bin/redis-server" ] || conda redis redis-server
[ -x "$venv/seaweedfs/bin/weed" ] || conda seaweedfs seaweedfs=4.18
command -v juicefs > /dev/null || echo "juicefs is not on the PATH, so the benchmarks will leave out its column" >&2
