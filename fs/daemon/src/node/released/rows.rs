//! The released form of each call. The first row that fits applies.

use super::{Answer, NOT_A_NODE, Row, typed};
use crate::api::{self, Codec, Result, Rpc, malformed};
use crate::node::keys::table;
use crate::node::{buckets, member, osds, rates, setting, status};
use holdfast_objstore_proto::access::{AccessKey, StoredKey};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_rpc::token::Token;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::LazyLock;

#[allow(dead_code, reason = "one type stands for all messages of the same shape")]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/holdfast.admin.v1.rs"));
}

/// The route of requests between nodes.
pub const NODE: &str = "node";
const STATUS: &str = "/holdfast.admin.v1.Admin/Status";
const DROP_CACHES: &str = "/holdfast.admin.v1.Admin/DropCaches";
const CREATE_BUCKET: &str = "/holdfast.admin.v1.Admin/CreateBucket";
const DELETE_BUCKET: &str = "/holdfast.admin.v1.Admin/DeleteBucket";
const OSD: &str = "/holdfast.admin.v1.Admin/Osd";
const SCRUB: &str = "/holdfast.admin.v1.Admin/Scrub";
const META: &str = "/holdfast.admin.v1.Admin/Meta";
const METRICS: &str = "/holdfast.admin.v1.Admin/Metrics";
const CLUSTER: &str = "/holdfast.cluster.v1.Cluster/Run";
const SNAPSHOTS: &str = "/holdfast.cluster.v1.Snapshots/Run";
const QUOTAS: &str = "/holdfast.cluster.v1.Quotas/Run";
const KEYS: &str = "/holdfast.cluster.v1.Keys/Run";
const OBSERVE: &str = "/holdfast.cluster.v1.Observe/Run";

/// The other methods reply with text, which may be empty.
pub fn replies_with_json(route: &str) -> bool {
    !matches!(route, DROP_CACHES | CREATE_BUCKET | DELETE_BUCKET | SCRUB | OSD | METRICS)
}

/// Converts between the request message of a released method and the JSON that its templates describe.
pub fn codec(route: &str) -> Codec<Value> {
    fn of<M: prost::Message + Default + Serialize + DeserializeOwned>() -> Codec<Value> {
        let encode = |value: &Value| M::deserialize(value).expect("the templates fit the message").encode_to_vec();
        Codec { encode, decode: |bytes| Ok(json!(M::decode(bytes).map_err(malformed)?)) }
    }
    match route {
        STATUS | DROP_CACHES | METRICS => of::<v1::StatusRequest>(),
        CREATE_BUCKET | DELETE_BUCKET => of::<v1::CreateBucketRequest>(),
        OSD => of::<v1::OsdRequest>(),
        SCRUB => of::<v1::ScrubRequest>(),
        META => of::<v1::MetaRequest>(),
        _ => Codec::json(),
    }
}

/// Writes and reads the released form of a reply.
struct Form<Reply>(fn(Reply) -> Answer, fn(Answer) -> Result<Reply>);

/// The released reply is one field of the typed one.
macro_rules! field {
    ($field:ident) => {
        Form(|r| (json!(r.$field), Vec::new()), |(value, _)| typed(json!({ stringify!($field): value })))
    };
}

/// A group names its routes, each with the key that wraps a request there. A row is `request type, template => form of the reply`.
macro_rules! rows {
    ($($routes:tt { $($request:ty, $template:tt => $form:expr;)* })*) => {{
        let mut rows = Vec::new();
        $($(for (route, key) in $routes {
            const FORM: Form<<$request as Rpc>::Reply> = $form;
            rows.push(Row {
                method: <$request>::PATH,
                route,
                template: wrapped(key, stringify!($template)),
                fields_of: |message| Ok(json!((<$request>::REQUEST.decode)(message)?)),
                request_of: |fields| Ok((<$request>::REQUEST.encode)(&typed(fields)?)),
                write_reply: |reply| (<$request>::REPLY.decode)(reply).map(FORM.0),
                read_reply: |answer| Ok((<$request>::REPLY.encode)(&FORM.1(answer)?)),
            });
        })*)*
        rows
    }};
}

fn wrapped(key: &str, template: &str) -> Value {
    let template: Value = serde_json::from_str(template).expect("a template is JSON");
    if key.is_empty() { template } else { json!({ key: template }) }
}

pub static ROWS: LazyLock<Vec<Row>> = LazyLock::new(|| {
    rows! {
        [(STATUS, "")] {
            api::GetStatusRequest, {} => Form(|r| document(&r.json), |(value, _)| Ok(value.into()));
            api::ListBucketsRequest, {} => BUCKETS_OF_STATUS;
        }
        [(METRICS, "")] { api::GetMetricsRequest, {} => field!(text); }
        [(DROP_CACHES, "")] { api::DropCachesRequest, {} => DONE; }
        [(CREATE_BUCKET, "")] { api::CreateBucketRequest, {"name": "$name", "code": "$code"} => DONE; }
        [(DELETE_BUCKET, "")] { api::DeleteBucketRequest, {"name": "$name"} => DONE; }
        [(SCRUB, ""), (NODE, "Scrub")] { api::StartScrubRequest, {"deep": "$deep"} => DONE; }
        [(OBSERVE, "")] { api::GetActivityRequest, "Activity" => ACTIVITY; }
        [(OSD, "")] {
            api::ReplaceOsdRequest, {"action": "replace", "osd": "$osd", "dir": "", "format": "$format"} => field!(message);
            api::ReplaceOsdRequest, {"action": "replace", "osd": "$osd", "dir": "$path", "format": "$format"} => field!(message);
            api::AddOsdRequest, {"action": "add", "dir": "$path", "format": "$format"} => field!(message);
            api::DrainOsdRequest, {"action": "$cancel:drain", "osd": "$osd", "dir": ""} => field!(message);
            api::RemoveOsdRequest, {"action": "remove", "osd": "$osd", "dir": ""} => field!(message);
        }
        [(META, ""), (NODE, "Meta")] {
            api::BeginBackupRequest, {"action": "backup", "id": 0} => BACKUP_START;
            api::BeginBackupRequest, {"action": "backup-keep", "id": "$keep_s"} => BACKUP_START;
            api::ReadBackupRequest, {"action": "more", "id": "$id"} => BACKUP_PIECE;
            api::CompleteBackupRequest, {"action": "backup-done", "id": "$hold"} => DONE;
            api::NameBackupRequest, {"action": "$file:file", "id": "$hold"} => DONE;
            api::ReleaseHoldRequest, {"action": "release", "id": "$hold"} => DONE;
            api::ListHoldsRequest, {"action": "holds", "id": 0} => field!(holds);
            api::ListChangesRequest, {"action": "changed", "id": "$since_ns"} => whole();
            api::CheckMetadataRequest, {"action": "check", "id": 0} => whole();
            api::ListUnreadableRequest, {"action": "unreadable", "id": 0} => whole();
            api::ConfirmMetadataRequest, {"action": "confirm", "id": "$force:bit"} => whole();
            api::SnapshotMetadataRequest, {"action": "snapshot", "id": 0} => whole();
            api::UpgradeRequest, {"action": "upgrade", "id": 0} => whole();
        }
        [(SNAPSHOTS, ""), (NODE, "Snapshot")] {
            api::CreateSnapshotRequest, {"bucket": "$bucket", "command": {"create": "$name"}} => whole();
            api::DeleteSnapshotRequest, {"bucket": "$bucket", "command": {"delete": "$name"}} => DONE;
            api::ListSnapshotsRequest, {"bucket": "$bucket", "command": "list"} => field!(snapshots);
            api::ListSchedulesRequest, {"bucket": "$bucket", "command": "schedules"} => field!(schedules);
            api::SetScheduleRequest, {"bucket": "$bucket", "command":
                {"schedule": {"every": "$every_ms:duration", "keep": "$keep_ms:duration"}}} => field!(schedules);
            api::RestoreSnapshotRequest, {"bucket": "$bucket", "command": {"restore": {"name": "$name", "path": "$path"}}} => whole();
            api::PlanRestoreRequest, {"bucket": "$bucket", "command": {"plan_restore": {"name": "$name", "path": "$path"}}} => whole();
        }
        [(QUOTAS, ""), (NODE, "Quota")] {
            api::SetQuotaRequest, {"set": {"bucket": "$bucket", "path": "$path", "bytes": "$bytes", "files": "$files"}} => QUOTA_OR_FALSE;
            api::GetQuotaRequest, {"get": {"bucket": "$bucket", "path": "$path"}} => field!(quota);
            api::ListQuotasRequest, {"list": {"bucket": "$bucket"}} => field!(quotas);
        }
        [(OBSERVE, "Sessions"), (NODE, "Sessions")] {
            api::ListClientsRequest, "Clients" => field!(clients);
            api::ListLocksRequest, "Locks" => whole();
            api::EvictClientRequest, {"Evict": {"session": "$session", "now": "$now"}} => field!(released);
        }
        [(CLUSTER, "set"), (NODE, "Set")] { api::SetRepairShareRequest, {"repair_share": "$percent"} => field!(message); }
        [(CLUSTER, "create_token")] {
            api::CreateNodeTokenRequest, {"client": false, "name": "$name", "lifetime": "$lifetime_ms:duration"} => TOKEN;
            api::CreateClientTokenRequest, {"client": true, "name": "$name", "lifetime": {"secs": 0, "nanos": 0}} => TOKEN;
        }
        [(CLUSTER, "create_scoped_token")] {
            member::tokens::CreateScopedToken,
                {"name": "$name", "buckets": "$buckets", "read_only": "$read_only", "lifetime": "$lifetime_ms:duration"} => TOKEN;
            api::CreateClientTokenRequest,
                {"name": "$name", "buckets": "$buckets", "read_only": "$read_only", "lifetime": "$lifetime_ms:duration"} => TOKEN;
        }
        [(CLUSTER, "")] {
            api::ListTokensRequest, "list_tokens" => field!(tokens);
            api::RevokeTokenRequest, {"revoke_token": "$id"} => field!(message);
            api::SetDefaultCodeRequest, {"set_code": "$code:code"} => field!(message);
            api::SetRebuildAfterRequest, {"set_rebuild_after": "$delay_ms:duration"} => field!(message);
            api::SetVotersRequest, {"set_voters": "$count"} => field!(message);
            api::FindNodeRequest, {"find_node": "$name"} => whole();
            api::RemoveNodeRequest, {"remove_node": "$node"} => field!(message);
            api::CheckStopRequest, {"check_stop": "$node"} => field!(obstacles);
            api::SetBucketCodeRequest,
                {"set": {"bucket_code": {"bucket": "$name", "code": "$code:code", "confirmed": "$confirmed"}}} => RISKS_OR_MESSAGE;
        }
        [(KEYS, "")] {
            api::CreateKeyRequest, {"create": {"name": "$name", "permissions":
                {"read_only": "$read_only", "buckets": "$buckets", "uid": "$uid", "gid": "$gid", "umask": "$umask"}}} => whole();
            api::ListKeysRequest, "list" => field!(keys);
            api::DeleteKeyRequest, {"delete": "$key"} => whole();
        }
        [(NODE, "Bucket")] {
            api::CloneBucketRequest,
                {"Clone": {"source": "$source", "name": "$name", "snapshot": "$snapshot", "allow_keys": "$allow_keys"}} => whole();
            api::RenameBucketRequest, {"Rename": {"name": "$name", "new_name": "$new_name", "allow_keys": "$allow_keys"}} => DONE;
            api::PlanBucketDeletionRequest, {"PlanDeletion": {"name": "$name"}} => whole();
            api::DeleteBucketRecursivelyRequest, {"Delete": {"name": "$name", "keep_keys": "$keep_keys"}} => whole();
            api::GetBucketJobRequest, {"Job": {"bucket": "$bucket", "id": "$id"}} => whole();
            api::ListBucketJobsRequest, "Jobs" => field!(jobs);
            api::DiffSnapshotsRequest, {"Diff": {"bucket": "$bucket", "first": "$first", "second": "$second", "after": "$after"}} => whole();
            api::GetPathInfoRequest, {"Info": {"bucket": "$bucket", "snapshot": "$snapshot", "path": "$path"}} => whole();
            buckets::DescribeBucket, {"Get": "$name"} => whole();
            buckets::ListBucketNames, "Names" => whole();
        }
        [(NODE, "")] {
            status::GetClusterStatus, "Status" => whole();
            buckets::DescribeBuckets, "Status" => BUCKETS_OF_STATUS;
            status::clocks::GetClock, "Clock" => whole();
            rates::GetRates, "Rates" => whole();
            osds::ReplaceOwnOsd, {"Replace": {"osd": "$osd", "format": "$format"}} => field!(message);
            osds::ScanOsd, {"Scan": {"osd": "$osd", "earlier": "$earlier"}} => whole();
            setting::ChangeCode,
                {"Set": {"bucket_code": {"bucket": "$bucket", "code": "$code", "confirmed": "$confirmed"}}} => RISKS_OR_MESSAGE;
            table::GetStoredKey, {"Key": {"Get": "$id"}} => STORED_KEY;
            table::ListStoredKeys, {"Key": "List"} => whole();
            table::StoreKey, {"Key": {"Create": {"key": "$key", "sealed_secret": "$sealed_secret"}}} => whole();
            table::DeleteStoredKey, {"Key": {"Delete": "$id"}} => whole();
        }
    }
});

const fn whole<Reply: Serialize + DeserializeOwned>() -> Form<Reply> {
    Form(|reply| (json!(reply), Vec::new()), |(value, _)| typed(value))
}

fn document(json: &str) -> Answer {
    (serde_json::from_str(json).unwrap_or_default(), Vec::new())
}

const DONE: Form<api::Done> = Form(|_| Answer::default(), |_| Ok(api::Done {}));
const ACTIVITY: Form<api::GetActivityReply> = Form(|r| document(&r.json), |(v, _)| Ok(api::GetActivityReply { json: v.to_string() }));
const BACKUP_START: Form<api::BeginBackupReply> = Form(|r| (json!(r), r.data), |(v, data)| Ok(api::BeginBackupReply { data, ..typed(v)? }));
const BACKUP_PIECE: Form<api::ReadBackupReply> = Form(|r| (json!(r), r.data), |(v, data)| Ok(api::ReadBackupReply { data, ..typed(v)? }));
const BUCKETS_OF_STATUS: Form<api::ListBucketsReply> = Form(
    |r| (json!(r), Vec::new()),
    |(v, _)| {
        if v["connected"].is_boolean() { Err(NOT_A_NODE.into()) } else { Ok(api::ListBucketsReply { buckets: api::Bucket::all_in(&v) }) }
    },
);
const QUOTA_OR_FALSE: Form<api::QuotaReply> = Form(
    |r| (if r.postponed { json!(false) } else { json!(r.quota) }, Vec::new()),
    |(v, _)| Ok(api::QuotaReply { postponed: v == false, quota: if v == false { None } else { typed(v)? } }),
);
const RISKS_OR_MESSAGE: Form<api::SetBucketCodeReply> = Form(
    |r| (if r.risks.is_empty() { json!(r.message) } else { json!(r.risks) }, Vec::new()),
    |(v, _)| typed(if v.is_array() { json!({ "risks": v }) } else { json!({ "message": v }) }),
);
const TOKEN: Form<api::NewToken> = Form(
    |r| (json!(r.token), Vec::new()),
    |(v, _)| Ok(api::NewToken { id: Token::parse(v.as_str().unwrap_or_default()).map_err(malformed)?.id.0, token: typed(v)? }),
);
const STORED_KEY: Form<Option<StoredKey>> = Form(
    |r| r.map(|stored| (json!(stored.key), stored.sealed_secret.0)).unwrap_or_default(),
    |(v, sealed)| Ok(typed::<Option<AccessKey>>(v)?.map(|key| StoredKey { key, sealed_secret: Secret(sealed) })),
);
