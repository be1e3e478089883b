//! The files that the binary itself keeps.

// A binary cannot be a dependency.
#[path = "../../../fs/cli/src/args/environment.rs"]
mod environment;
#[path = "../../../fs/cli/src/args/settings.rs"]
mod settings;

use holdfast_fs_csi::parse;
use holdfast_fs_daemon::admin::{console, methods};
use holdfast_fs_daemon::node::forward;
use holdfast_fs_daemon::settings::duration;
use holdfast_fs_daemon::sign_in::code_flow;
use holdfast_fs_daemon::storage::encryption::wrapped::WrappedKey;
use holdfast_fs_daemon::storage::files;
use holdfast_fs_daemon::storage::rotation::KeyFile;
use holdfast_objstore_base::fuzzing::Target;
use holdfast_objstore_host::{credentials, layout};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::ClusterMap;
use holdfast_objstore_repair::{Depth, ScrubState};
use std::path::Path;

pub const TARGETS: &[Target] = &[
    Target { name: "cluster_file", samples: files, body: file },
    Target { name: "credentials", samples: keys, body: key },
    Target { name: "scrub_state", samples: scrubs, body: scrub },
    Target { name: "config_file", samples: configs, body: config },
    Target { name: "key_file", samples: key_files, body: key_file },
    Target { name: "member_file", samples: member_files, body: member_file },
    Target {
        name: "supervisor_message",
        samples: supervisor_messages,
        body: |bytes| _ = holdfast_fs_daemon::supervision::is_message(bytes),
    },
    Target { name: "admin_request", samples: admin_requests, body: admin_request },
    Target { name: "settings_file", samples: settings_files, body: settings_file },
    Target { name: "container_text", samples: container_texts, body: container_text },
    Target { name: "event_text", samples: event_texts, body: event_text },
    Target { name: "sign_in_text", samples: sign_in_texts, body: sign_in_text },
    Target { name: "console_credential", samples: console_credentials, body: console_credential },
    Target { name: "directory_key", samples: || vec![vec![1; 109]], body: directory_key },
];

fn files() -> Vec<Vec<u8>> {
    let osd = |id: u16| layout::OsdPlace {
        id,
        dir: id as usize % 2,
        path: format!("osd.{id}"),
        device: (id > 0).then(|| "07".into()),
        life: layout::Life { opened: 7, ..Default::default() },
    };
    let file = layout::ClusterFile {
        backends: layout::Backends { etcd: None, store: Some("s3://bucket/prefix".into()) },
        format: layout::FORMAT,
        level: Some(layout::StoredLevel { announced: 2, committed: 1 }),
        cluster: format!("{:032x}", 77),
        state: layout::State::Ready,
        code: "4+2".into(),
        automatic_code: true,
        metadata_copies: Some(3),
        index: 1,
        dirs: vec!["/a".into(), "/b c".into()],
        osds: vec![osd(0), osd(1)],
        epoch: 3,
        next_osd: 2,
        home: 1,
        separate_home: false,
        member: None,
        metadata_log: Some(layout::LogEnd { start: 9, record: 4711, closed: true, log: format!("{:032x}", 5) }),
    };
    vec![layout::encode(&file).expect("a file has a JSON form"), serde_json::to_vec(&file).expect("a file has a JSON form")]
}

fn file(bytes: &[u8]) {
    if let Ok(file) = layout::decode(bytes, Path::new("holdfast.json")) {
        let again = layout::encode(&file).expect("a file has a JSON form");
        assert_eq!(layout::decode(&again, Path::new("holdfast.json")).expect("what was encoded decodes"), file);
    }
}

fn keys() -> Vec<Vec<u8>> {
    let text =
        "[other]\naws_access_key_id=no\n[default]\n# x\naws_access_key_id = AKIA\naws_secret_access_key = abcdefgh=\nregion = us-east-1\n";
    vec![text.as_bytes().to_vec()]
}

fn key(bytes: &[u8]) {
    let text = credentials::decode(bytes);
    if let Ok(keys) = credentials::parse_csv(&text).unwrap_or_else(|| credentials::parse(&text)) {
        assert!(text.contains(&keys.access_key) && text.contains(&keys.secret_key));
    }
}

fn scrubs() -> Vec<Vec<u8>> {
    let text = r#"{"running":{"depth":"deep","started_ns":5,"after":[1,2,3],"stripes":6,"bytes":7,"faults":0},"light":{"started_ns":1,"ended_ns":2,
"stripes":3,"bytes":4,"faults":5},"deep":null,"since_ns":9}"#;
    vec![text.as_bytes().to_vec()]
}

/// A running supervisor is never upgraded, so every release must read these.
fn supervisor_messages() -> Vec<Vec<u8>> {
    let entry = r#"{"id":0,"path":"/mnt","device":"0:50","survives_crash":true,"description":"{}"}"#;
    let messages = [
        r#"{"Hello":{"writes":1,"reads":[1]}}"#.into(),
        r#"{"Start":{"history":{"pid":7,"socket":"s","restarts":1,"crashes":0,"has_served":true},"mounts":1}}"#.into(),
        format!(r#"{{"Keep":{entry}}}"#),
        format!(r#"{{"Mount":{entry}}}"#),
        r#""Restart""#.into(),
    ];
    let messages = Vec::from(messages.map(String::into_bytes));
    assert!(messages.iter().all(|message| holdfast_fs_daemon::supervision::is_message(message)));
    messages
}

/// As `fs/daemon/src/node/upkeep.rs` reads it: whatever is in it, a scrub begins or goes on.
fn scrub(bytes: &[u8]) {
    if let Ok(state) = serde_json::from_slice::<ScrubState>(bytes) {
        let again = serde_json::to_vec(&state).expect("a state has a JSON form");
        assert_eq!(serde_json::from_slice::<ScrubState>(&again).expect("what was encoded decodes"), state);
        assert!(state.running.is_none_or(|r| matches!(r.depth, Depth::Light | Depth::Deep)));
    }
}

fn configs() -> Vec<Vec<u8>> {
    vec![b"dirs = ['a', 'b']\nosds = 2\ninit = true\nlease = '1m 30s'\nsource = 'a:1,[::1]/shared'\n".to_vec()]
}

/// The text as a configuration file, as the arguments of a unit and as the record of a service.
fn config(bytes: &[u8]) {
    let text = credentials::decode(bytes);
    let words = environment::words_of(&format!("A={text}"), "A").expect("the variable is set");
    assert!(words.concat().len() <= text.len());
    drop(holdfast_fs_daemon::storage::service_record::Contents::decode(bytes));

    for value in settings::parse_config(&credentials::decode(bytes)).into_iter().flatten().flat_map(|(_, values)| values) {
        if let Ok(period) = duration::period(&value) {
            assert_ne!(period.usual.duration, duration::Period::zero().usual.duration);
            let scheduled = period.of_schedule(std::time::Duration::from_secs(60), "snapshot");
            for reading in scheduled.other.as_deref().into_iter().chain([&scheduled.usual]) {
                assert_eq!(duration::duration(&reading.spelling), Ok(reading.duration));
            }
        }
        assert!(!settings::domain(&value).is_ok_and(|domain| domain.is_empty() || domain.contains([':', '/'])));
        if let Ok(source) = settings::source(&value) {
            assert!(!source.nodes.is_empty() && !source.bucket.is_empty());
            source.nodes.iter().for_each(|node| assert_eq!(settings::node_address(node).as_ref(), Ok(node)));
        }
    }
}

fn key_files() -> Vec<Vec<u8>> {
    let sealing = serde_json::json!({ "generation": 2, "current": vec![2; 32], "retired": [vec![1; 32]], "exposed_root": null });
    let json = serde_json::json!({ "sealing": sealing, "authority": { "cluster": 77, "certificate": [48, 0], "key": [48, 0] } });
    let file = files::encode(&json).expect("JSON encodes");
    assert!(KeyFile::parse(&file).is_ok());

    let text = format!("\u{FEFF}{}\r\n", String::from_utf8_lossy(&file).replace('\n', "\r\n"));
    vec![file, json.to_string().into(), text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into()]
}

/// The bytes as they are, and behind a valid checksum.
fn key_file(bytes: &[u8]) {
    let checked = serde_json::from_slice::<serde_json::Value>(bytes).map(|value| files::encode(&value).expect("JSON encodes"));
    for file in [bytes, &checked.unwrap_or_default()].into_iter().filter_map(|bytes| KeyFile::parse(bytes).ok()) {
        let again = KeyFile::parse(&files::encode(&file).expect("a key file encodes")).expect("it decodes again");
        assert!(file.sealing.is_rotated() && again.is_new(Some(&file.sealing)).is_ok_and(|is_new| !is_new));
    }
}

fn member_files() -> Vec<Vec<u8>> {
    let map = ClusterMap::empty(Code::new(4, 2));
    vec![files::encode(&map).expect("a map encodes"), serde_json::to_vec(&map).expect("a map encodes")]
}

/// The bytes as they are, and behind a valid checksum.
fn member_file(bytes: &[u8]) {
    let sealed = serde_json::from_slice::<serde_json::Value>(bytes).map(|value| files::encode(&value).expect("JSON encodes"));
    for bytes in [bytes, &sealed.unwrap_or_default()] {
        drop(files::decode::<files::NodeFile>(bytes));
        if let Ok(map) = files::decode::<ClusterMap>(bytes) {
            assert_eq!(files::decode(&files::encode(&map).expect("a map encodes")).ok(), Some(map));
        }
    }
}

fn admin_requests() -> Vec<Vec<u8>> {
    let listing = r#"{"bucket":"home","name":"monday","prefix":"a/","after":[97,47,98]}"#;
    [listing, r#"{"Meta":{"action":"more","id":7}}"#, r#"{"set_voters":3}"#, "{\"rows\":1}\nbytes", "\n\x04home\x12\x032+1\x18\x01"]
        .map(Vec::from)
        .into()
}

fn admin_request(bytes: &[u8]) {
    methods::PUBLISHED.iter().chain(methods::UNPUBLISHED).for_each(|method| drop((method.policy)(bytes)));
    console::json::METHODS.iter().for_each(|method| drop((method.request)(bytes)));
    drop(serde_json::from_slice::<code_flow::Begin>(bytes));
    drop(serde_json::from_slice::<code_flow::Finish>(bytes));
    drop(serde_json::from_slice::<Vec<holdfast_fs_daemon::api::OwnerQuota>>(bytes));
    drop(holdfast_fs_daemon::admin::v1::read_meta(bytes));
    if let Ok((_, data)) = forward::split_line(bytes) {
        assert!(bytes.ends_with(data));
    }
}

fn console_credentials() -> Vec<Vec<u8>> {
    let [tab, user] = ["holdfast-tab-1\n5000\ntoken", "holdfast-admin-1\n5\nann\nrole\n0a"].map(Vec::from);
    assert_eq!([4999, 5000].map(|now_ms| console::tokens::parse(&tab, now_ms).is_some()), [true, false]);
    assert_eq!([4999, 5000].map(|now_ms| console::sign_in::parse(&user, now_ms).is_some()), [true, false]);
    vec![tab, user]
}

/// The text inside the seal. It never counts as both kinds of credential.
fn console_credential(bytes: &[u8]) {
    let token = console::tokens::parse(bytes, 0);
    assert!(console::sign_in::parse(bytes, 0).is_none() || token.is_none());
    assert!(token.is_none_or(|token| bytes.ends_with(token.as_bytes())));
}

fn container_texts() -> Vec<Vec<u8>> {
    let secret = r#"{"kind":"Secret","data":{"token":"YWI="}}"#;
    ["home/a/b", "k8s-a@csi-b", "code=4+2\nmode=0770\nuid=7", "119999m", "4:memory:/a\n0::/b", secret].map(Vec::from).into()
}

/// What the CSI driver, `--zone`, `--class`, `--after-loss` and the default of `--memory` read.
fn container_text(bytes: &[u8]) {
    drop(parse::label_of_node(bytes, "zone"));
    drop(parse::value_in_secret(bytes, "token"));
    let text = String::from_utf8_lossy(bytes);
    drop(holdfast_objstore_proto::topology::zone_name(&text));
    drop(text.parse::<holdfast_objstore_proto::topology::DeviceClass>());
    let _ = (parse::grpc_timeout(&text), parse::snapshot_id(&text), parse::replicas_for(&text, text.lines()));
    let _ = (parse::sized_snapshot(&text), holdfast_objstore_proto::csi::is_mount_token_name(&text));
    let _ = holdfast_fs_daemon::settings::cgroup::memory_limit(&text, |_| Some(text.to_string()));
    let _ = text.parse::<holdfast_fs_daemon::settings::AfterLoss>();
    assert!(parse::VolumeId::parse(&text).is_none_or(|id| !id.bucket.starts_with('-') && !id.path.contains(',')));
    let prefix = parse::prefix(&text).unwrap_or_else(|_| "k8s-".into());
    let bucket = parse::stored_name(&prefix, &text) + parse::DELETED_SUFFIX;
    assert_eq!(parse::VolumeId::parse(&bucket), Some(parse::VolumeId { bucket: &bucket, path: "" }));
    let pairs = text.lines().filter_map(|line| line.split_once('=')).map(|(key, value)| (key.into(), value.into()));
    if let Ok(parameters) = parse::Parameters::parse(&pairs.collect()) {
        assert_eq!(parse::Parameters::parse(&parameters.attributes()), Ok(parse::Parameters { code: None, ..parameters }));
    }
}

fn settings_files() -> Vec<Vec<u8>> {
    let file = r#"{"holdfast_settings":1,"keys":[{"access_key":"app","secret_key":"12345678","umask":"027","policy":{"document":{}}}],
        "buckets":[{"name":"box","quotas":[{"path":"/a","bytes":1}],"schedules":[{"every_seconds":1,"keep_seconds":2}],
        "s3":{"versioning":"Enabled","object_lock":{"mode":"COMPLIANCE","days":1},"tags":{"a":"b"},"acl":"private"}}]}"#;
    let table = r#"{"app":{"status":"enabled","secretKey":"s","policy":"app","members":["app"],"Statement":[{"Action":["s3:*"]}]}}"#;
    let rules =
        "<LifecycleConfiguration><Rule><Status>Enabled</Status></Rule><ExpiryUpdatedAt>1</ExpiryUpdatedAt></LifecycleConfiguration>";
    let policy = r#"{"Statement":[{"Effect":"Deny","Principal":{"AWS":["*"]},"Action":["s3:Get*"],"Resource":["arn:aws:s3:::box/${jwt:sub}"],
        "Condition":{"StringLike":{"aws:Referer":["*"],"aws:username":["?"]}}}]}"#;
    [file, table, rules, policy].map(Into::into).into()
}

/// The text as a settings file, and as the files of MinIO's exports.
fn settings_file(bytes: &[u8]) {
    use holdfast_fs_daemon::node::transfer::{file::SettingsFile, minio};
    let text = String::from_utf8_lossy(bytes).into_owned();
    let converted = |directory: &str, names: &str| {
        let files = names.split(' ').map(|name| (name.into(), text.clone())).chain([("quota.json".into(), "{}".into())]);
        minio::convert(&[(directory.into(), files.collect())].into(), None).map(|conversion| conversion.settings)
    };
    let keys = converted("iam-assets", "users.json svcaccts.json groups.json policies.json user_mappings.json group_mappings.json");
    let buckets = ["policy.json", "tagging.xml", "lifecycle.xml", "versioning.xml", "object-lock.xml"].map(|name| converted("box", name));
    for file in [SettingsFile::parse(&text), keys].into_iter().chain(buckets).flatten() {
        file.keys.iter().for_each(|key| _ = key.request());
        for bucket in &file.buckets {
            let _ = bucket.check(holdfast_objstore_proto::meta::Shape::Tree);
            assert!(bucket.s3.changes(&bucket.name, &bucket.s3).unwrap_or_default().is_empty());
        }
    }
}

/// The bytes as they are, and behind a valid checksum.
fn directory_key(bytes: &[u8]) {
    let summed = [bytes, &holdfast_objstore_base::checksum::crc32c(bytes).to_le_bytes()].concat();
    for bytes in [bytes, &summed] {
        if let Ok(key) = WrappedKey::decode(bytes) {
            assert_eq!(key.encode(), bytes);
        }
    }
}

const RULES: &str = "[provider.p]\nissuer = 'https://id.example'\naudience = 'a'\nconsole-url = 'http://[::1]:9001/'\n\
                     [role.r]\nprovider = 'p'\nmatch = { '/a/b' = 'c*' }\nkey = 'K'\nadmin = 'full'\nmax-session = '8h'\n";

fn sign_in_texts() -> Vec<Vec<u8>> {
    let keys = r#"{"keys":[{"kty":"EC","crv":"P-256","x":"AAAA","y":"AAAA"},{"kty":"RSA","n":"AQAB","e":"AQAB"}]}"#;
    [RULES, keys, "eyJhbGciOiJFUzI1NiJ9.e30.AAAA"].map(Vec::from).to_vec()
}

/// The text as `--oidc-file`, as a provider's keys and as a token.
fn sign_in_text(bytes: &[u8]) {
    use holdfast_fs_daemon::sign_in::{Rules, token};
    let text = String::from_utf8_lossy(bytes);
    let file = Path::new("/oidc.toml");
    if let Ok(rules) = Rules::parse(&text, file) {
        assert!(rules.roles.values().all(|role| !role.wanted.is_empty() && rules.providers.contains_key(&role.provider)));
    }
    let keys = token::signing_keys(&serde_json::from_slice::<serde_json::Value>(bytes).unwrap_or_default());
    let rules = Rules::parse(RULES, file).expect("the sample is valid");
    for token in [&*text, "eyJhbGciOiJFUzI1NiJ9.e30.AAAA"].into_iter().flat_map(token::Token::parse) {
        assert!(!matches!(token.verify(&keys, &rules.providers["p"]), Ok(Some(_))));
    }
}

fn event_texts() -> Vec<Vec<u8>> {
    ["https://user:p%40ss@[::1]:8443/hook?token=a", "2-1-18f0c2a4b5d6e7f8", "whsec_AAECAwQFBgcICQoLDA0ODw=="].map(Vec::from).to_vec()
}

/// The part of a URL that is shown has no password, path or query.
fn event_text(bytes: &[u8]) {
    use holdfast_fs_daemon::admin::webhooks::credentials::{secret_text, signing_key};
    let text = String::from_utf8_lossy(bytes);
    if let Ok(url) = holdfast_fs_daemon::admin::webhooks::url::Url::parse(&text) {
        assert!(url.origin.split_once("://").is_some_and(|(_, address)| !address.contains(['@', '/', '?'])));
        assert!(url.uri.to_string().starts_with(&format!("{}/", url.origin)));
    }
    // An exported secret gives the same key again.
    assert_eq!(signing_key(&secret_text(bytes)), bytes);
    let _ = signing_key(&text);
    if let Ok(cursor) = text.parse::<holdfast_objstore_proto::events::Cursor>() {
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
    }
}
