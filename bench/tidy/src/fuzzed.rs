//! Every decoder has a fuzz target. Its author marks it in [`FUZZED`]; the name of a function proves nothing.

use crate::tree::{files, read, root};

/// A file that decodes bytes or text from outside, and the targets that reach it.
const FUZZED: &[(&str, &[&str])] = &[
    ("objstore/base/src/units.rs", &["sizes"]),
    ("objstore/base/src/real/mounts.rs", &["mountinfo"]),
    ("objstore/base/src/real/drive.rs", &["drive_names"]),
    ("objstore/base/src/real/probe.rs", &["device_marks"]),
    ("objstore/base/src/real/volume/header.rs", &["volume_header"]),
    ("objstore/base/src/real/volume/directory.rs", &["volume_directory"]),
    ("objstore/rpc/src/api.rs", &["rpc_frame"]),
    ("objstore/rpc/src/tls/frame.rs", &["rpc_frame"]),
    ("objstore/rpc/src/tls/greeting.rs", &["rpc_frame"]),
    ("objstore/rpc/src/version.rs", &["rpc_frame"]),
    ("objstore/rpc/src/token.rs", &["cluster_token"]),
    ("objstore/rpc/src/pki.rs", &["peer_certificate"]),
    ("objstore/external/src/bucket.rs", &["store_text"]),
    ("objstore/external/src/cipher.rs", &["store_text"]),
    ("objstore/external/src/format.rs", &["store_object"]),
    ("objstore/external/src/identity.rs", &["store_text"]),
    ("objstore/external/src/recovery.rs", &["store_object"]),
    ("objstore/external/src/location.rs", &["store_text"]),
    ("objstore/osd/src/log/format/root.rs", &["log_root"]),
    ("objstore/osd/src/log/format/segment.rs", &["log_segment_header"]),
    ("objstore/osd/src/log/format/head.rs", &["log_record_head"]),
    ("objstore/osd/src/log/format/checkpoint.rs", &["log_checkpoint_header"]),
    ("objstore/client/src/remote/wire.rs", &["shard_request", "shard_reply"]),
    ("objstore/client/src/disk_cache/format.rs", &["disk_cache"]),
    ("objstore/osd/src/service/record.rs", &["osd_record"]),
    ("objstore/osd/src/service/snapshot.rs", &["osd_snapshot"]),
    ("objstore/osd/src/service/superblock.rs", &["osd_superblock"]),
    ("meta/log/src/raft/record.rs", &["wal_record", "wal_tail"]),
    ("meta/log/src/raft/group/wire.rs", &["raft_message"]),
    ("meta/log/src/raft/layout.rs", &["wal_record"]),
    ("meta/log/src/raft/mirror/set.rs", &["wal_mirrors"]),
    ("meta/server/src/image/format.rs", &["meta_image"]),
    ("meta/server/src/image/stored.rs", &["meta_snapshot_root"]),
    ("meta/server/src/image/root.rs", &["meta_snapshot_root"]),
    ("meta/core/src/record.rs", &["state_record"]),
    ("meta/core/src/keys.rs", &["state_damaged"]),
    ("meta/core/src/paths.rs", &["state_damaged"]),
    ("meta/core/src/check/sort.rs", &["state_damaged"]),
    ("meta/core/src/dump.rs", &["state_row"]),
    ("meta/server/src/state/machine.rs", &["meta_request", "meta_reply", "meta_apply"]),
    ("meta/client/src/remote/wire.rs", &["session_request", "session_reply"]),
    ("meta/core/src/replication/changes.rs", &["replica_records"]),
    ("meta/core/src/replication/receive.rs", &["replica_records"]),
    ("meta/server/src/service/work/replication/wire.rs", &["replica_message"]),
    ("meta/server/src/superblock.rs", &["meta_superblock"]),
    ("fs/fuse/src/decode/mod.rs", &["fuse_request"]),
    ("fs/fuse/src/decode/attrs.rs", &["fuse_request"]),
    ("fs/fuse/src/decode/files.rs", &["fuse_request"]),
    ("fs/fuse/src/decode/names.rs", &["fuse_request"]),
    ("fs/fuse/src/dev/init.rs", &["fuse_init"]),
    ("fs/node/src/link.rs", &["cluster_message"]),
    ("fs/node/src/history.rs", &["cluster_message"]),
    ("fs/node/src/wire.rs", &["cluster_message"]),
    ("fs/fuse/src/dirbuf.rs", &["fuse_dirents"]),
    ("meta/etcd/src/address.rs", &["etcd_address"]),
    ("meta/etcd/src/format.rs", &["etcd_value"]),
    ("fs/vfs/src/ledger.rs", &["mount_ledger"]),
    ("fs/vfs/src/ledger/record.rs", &["mount_ledger"]),
    ("fs/fuse/src/options.rs", &["mount_options"]),
    ("objstore/proto/src/topology.rs", &["container_text", "cluster_message"]),
    ("objstore/proto/src/code.rs", &["codes"]),
    ("objstore/proto/src/scope.rs", &["token_scope"]),
    ("objstore/proto/src/meta/acl.rs", &["posix_acl"]),
    ("objstore/proto/src/meta/flags.rs", &["state_record"]),
    ("objstore/s3/src/http/signature_v2.rs", &["s3_headers", "s3_query"]),
    ("objstore/s3/src/http/chunked.rs", &["s3_chunk_framing"]),
    ("objstore/s3/src/http/form.rs", &["s3_form"]),
    ("objstore/s3/src/http/form/multipart.rs", &["s3_form"]),
    ("objstore/s3/src/http/form/policy.rs", &["s3_policy"]),
    ("objstore/s3/src/http/address.rs", &["s3_settings"]),
    ("objstore/s3/src/http/client.rs", &["s3_headers"]),
    ("objstore/s3/src/network.rs", &["s3_bucket_policy"]),
    ("objstore/s3/src/ownership.rs", &["s3_settings"]),
    ("objstore/s3/src/cors.rs", &["s3_settings"]),
    ("objstore/s3/src/policy/condition.rs", &["s3_bucket_policy"]),
    ("objstore/s3/src/policy/json.rs", &["s3_bucket_policy"]),
    ("objstore/s3/src/policy/parse.rs", &["s3_bucket_policy"]),
    ("objstore/s3/src/policy/pattern.rs", &["s3_bucket_policy"]),
    ("objstore/s3/src/policy/identity.rs", &["s3_identity"]),
    ("objstore/s3/src/sts.rs", &["s3_identity"]),
    ("objstore/s3/src/sts/token.rs", &["s3_identity"]),
    ("objstore/s3/src/portable.rs", &["settings_file"]),
    ("objstore/s3/src/portable/minio.rs", &["settings_file"]),
    ("objstore/s3/src/policy/minio/translate.rs", &["settings_file"]),
    ("objstore/s3/src/encryption.rs", &["s3_versions"]),
    ("fs/daemon/src/node/transfer/file.rs", &["settings_file"]),
    ("fs/daemon/src/node/transfer/minio.rs", &["settings_file"]),
    ("objstore/s3/src/events/names.rs", &["s3_events"]),
    ("objstore/s3/src/events/rules.rs", &["s3_events"]),
    ("objstore/s3/src/http/listen.rs", &["s3_events"]),
    ("objstore/proto/src/events/cursor.rs", &["event_text"]),
    ("fs/daemon/src/admin/webhooks/url.rs", &["event_text"]),
    ("objstore/s3/src/tags.rs", &["s3_settings"]),
    ("objstore/s3/src/lifecycle.rs", &["s3_versions"]),
    ("objstore/s3/src/lock.rs", &["s3_versions"]),
    ("objstore/s3/src/versioning.rs", &["s3_versions"]),
    ("objstore/s3/src/http/query.rs", &["s3_query"]),
    ("objstore/host/src/layout/file.rs", &["cluster_file"]),
    ("objstore/host/src/credentials.rs", &["credentials"]),
    ("fs/daemon/src/supervision/channel.rs", &["supervisor_message"]),
    ("fs/daemon/src/node/upkeep.rs", &["scrub_state"]),
    ("objstore/s3/src/sts/web_identity.rs", &["s3_identity"]),
    ("fs/daemon/src/sign_in/rules.rs", &["sign_in_text"]),
    ("fs/daemon/src/sign_in/token.rs", &["sign_in_text"]),
    ("fs/daemon/src/sign_in/fetch.rs", &["sign_in_text"]),
    ("fs/daemon/src/admin/console/sign_in.rs", &["admin_request"]),
    ("fs/daemon/src/storage/encryption/wrapped.rs", &["directory_key"]),
    ("fs/daemon/src/storage/files.rs", &["member_file"]),
    ("fs/daemon/src/node/forward.rs", &["admin_request"]),
    ("fs/daemon/src/admin/console/json.rs", &["admin_request"]),
    ("fs/daemon/src/unary.rs", &["admin_request"]),
    ("fs/daemon/src/node/released.rs", &["admin_request"]),
    ("fs/daemon/src/api/method.rs", &["admin_request"]),
    ("fs/daemon/src/settings/cgroup.rs", &["container_text"]),
    ("fs/daemon/src/settings/loss.rs", &["container_text"]),
    ("fs/csi/src/parse.rs", &["container_text"]),
    ("fs/daemon/src/settings/duration.rs", &["config_file"]),
    ("fs/cli/src/args/settings.rs", &["config_file"]),
    ("bench/harness/src/fio.rs", &["fio_report"]),
    ("fs/cli/src/commands/dump.rs", &["scrub_state"]),
    ("bench/harness/src/jobfile.rs", &["fio_job"]),
    ("bench/harness/src/limits.rs", &["bench_input"]),
    ("bench/harness/src/s3/address.rs", &["bench_input"]),
    ("bench/harness/src/s3/response.rs", &["bench_input"]),
    ("bench/harness/src/job.rs", &["fio_job"]),
    ("bench/harness/src/results.rs", &["fio_job"]),
];

/// These prove that a file decodes.
const DECODING: [&str; 4] = ["serde_json::from_slice", "postcard::from_bytes", "postcard::take_from_bytes", "FromStr for "];

#[test]
fn every_decoder_has_a_fuzz_target() {
    for path in ["objstore", "meta", "fs", "bench/harness"].iter().flat_map(|folder| files(folder, ".rs")) {
        let (text, path) = (read(&path), path.to_string_lossy());
        let shipped = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        let decodes = !path.contains("/tests") && !path.contains("fuzzing") && DECODING.iter().any(|call| shipped.contains(call));
        let is_marked = FUZZED.iter().any(|(marked, _)| *marked == path);
        assert!(is_marked || !decodes, "{path} decodes: give it a target in bench/fuzz and a line in bench/tidy/src/fuzzed.rs");
    }
}

#[test]
fn every_target_that_is_named_is_there() {
    for (path, targets) in FUZZED {
        assert!(root().join(path).exists(), "{path} is not there");
        for target in *targets {
            assert!(root().join(format!("fuzz/fuzz_targets/{target}.rs")).exists(), "there is no target {target}");
        }
    }
}
