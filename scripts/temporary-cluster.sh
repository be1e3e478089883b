# shellcheck shell=bash
# The steps that quickstart.sh and demo.sh share. The cluster is removed when the script exits.
here=$(cd "$(dirname "$0")/.." && pwd)
holdfast=${HOLDFAST:-$here/target/release/holdfast}
aws=${VENV:-$here/.venv}/bin/aws
if [ ! -r /dev/fuse ] || [ ! -w /dev/fuse ]; then
  echo "$(id -un) cannot open /dev/fuse. It must exist with its usual mode, 666; a container needs --device /dev/fuse" >&2
  exit 1
fi
work=$(mktemp -d "${TMPDIR:-/var/tmp}/holdfast-quickstart.XXXXXX")
pid=
finish() {
  status=$?
  if [ -n "$pid" ] && kill -0 "$pid" 2>/dev/null; then kill -TERM "$pid"; wait "$pid" || true; fi
  fusermount3 -uz "$work/mnt" 2>/dev/null || true
  rm -rf "$work"
  exit $status
}
trap finish EXIT
say() { printf '\n== %s\n' "$*"; }

start() {
  mkdir -p "$work/mnt"
  # A restart must not find the `ready` of the last process.
  : > "$work/up.log"
  say "holdfast up ./data --osds 6 --code 4+2 --mount ./mnt --s3 127.0.0.1:0 --console 127.0.0.1:0"
  "$holdfast" up "$work/data" --osds 6 --code 4+2 --mount "$work/mnt" --s3 127.0.0.1:0 --console 127.0.0.1:0 > "$work/up.log" 2>&1 &
  pid=$!
  for _ in $(seq 600); do
    grep -qx ready "$work/up.log" && break
    kill -0 "$pid" 2>/dev/null || { cat "$work/up.log"; echo "it did not start" >&2; exit 1; }
    sleep 0.1
  done
  grep -qx ready "$work/up.log" || { cat "$work/up.log"; echo "it was not ready within 60 s" >&2; exit 1; }
  cat "$work/up.log"
  endpoint=$(sed -n 's/^s3: //p' "$work/up.log")
}

use_s3() {
  say "aws s3 cp big.bin s3://home/big.bin, and the same bytes through the mount"
  unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN AWS_PROFILE AWS_DEFAULT_PROFILE
  export AWS_SHARED_CREDENTIALS_FILE=$work/data/credentials AWS_DEFAULT_REGION=us-east-1 AWS_EC2_METADATA_DISABLED=true
  head -c 64M /dev/urandom > "$work/big.bin"
  "$aws" --endpoint-url "$endpoint" s3 cp --no-progress "$work/big.bin" s3://home/big.bin
  cmp "$work/big.bin" "$work/mnt/big.bin"
  cp "$work/mnt/big.bin" "$work/mnt/from-the-mount.bin"
  "$aws" --endpoint-url "$endpoint" s3 cp --no-progress s3://home/from-the-mount.bin "$work/back.bin"
  cmp "$work/big.bin" "$work/back.bin"
  echo "the mount and S3 return the same bytes"
  echo "This file was written through the mount." > "$work/mnt/hello.txt"
}

keep_running() {
  link=$("$holdfast" console --bucket home --data "$work/data" 2>/dev/null)
  trap - EXIT
  cat <<EOF

It keeps running (pid $pid).
  mount        $work/mnt
  S3           $endpoint   (AWS_SHARED_CREDENTIALS_FILE=$work/data/credentials)
  console      $link
               The link works once, within a minute. For another: $holdfast console --data $work/data
  stop it      kill $pid; then rm -rf $work
EOF
}
