//! The file of `key create --import`. The new key never gets more rights than the file states.

use crate::input;
use anyhow::{Context, bail, ensure};
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::keys::{policy, validity};
use holdfast_fs_daemon::node::transfer::file::KeyEntry;
use holdfast_fs_daemon::node::transfer::minio;
use holdfast_objstore_host::credentials::{self, Credentials};
use holdfast_objstore_proto::access::KeyValidity;
use serde_json::{Map, Value};
use std::path::Path;

const RIGHTS: [&str; 3] = ["read_only", "buckets", "policy"];
const TEMPORARY: &str = "it is temporary, and needs its session token";

/// A key with the validity that its file states.
type Imported = (api::ImportKeyRequest, KeyValidity);

/// Reads an AWS credentials file or CSV, MinIO's JSON, or a key from `key create --json` or `cluster export`. `asked` holds the flags.
pub fn import_request(path: &Path, asked: api::ImportKeyRequest) -> anyhow::Result<Imported> {
    let formats = "an AWS credentials file or CSV, MinIO's JSON, or the output of `key create --json`";
    request(&input::read_lossy(path)?, asked).with_context(|| format!("{} has no usable key (as {formats})", path.display()))
}

/// The flags can end the key earlier than its file does, but not later.
pub fn shortened(stated: &KeyValidity, asked: &api::SetKeyValidityRequest) -> anyhow::Result<KeyValidity> {
    let expires_ns = asked.expires_ns.or(stated.expires_ns).filter(|_| !asked.never_expires);
    let wanted = validity::checked(expires_ns, asked.disabled.unwrap_or(stated.is_disabled));
    let advice = "leave them out, and run `holdfast key set` afterwards";
    ensure!(wanted.within(stated) == wanted, "the flags keep the key valid for longer than the file does; {advice}");
    Ok(wanted)
}

fn request(text: &str, asked: api::ImportKeyRequest) -> anyhow::Result<Imported> {
    let settings = asked.settings.clone().unwrap_or_default();
    let asks_for_all = settings.buckets.is_none() && asked.policy.is_none();
    let (pair, stated) = if text.trim_start().starts_with('{') {
        let members: Map<String, Value> = serde_json::from_str(text)?;
        if members.contains_key("access_key") && RIGHTS.iter().any(|name| members.contains_key(*name)) {
            let (key, stated) = own_key(members)?;
            return Ok((narrowed(key, asked)?, stated));
        }
        ensure!(!asks_for_all || !has_minio_policy(&members), "it has a policy in MinIO; state its rights with --policy or --bucket");
        foreign_pair(&members)?
    } else {
        (credentials::parse_csv(text).unwrap_or_else(|| profile_pair(text))?, KeyValidity::default())
    };
    if asks_for_all && !settings.read_only {
        eprintln!("note: the file states no rights, so the key gets all buckets; --policy, --bucket and --read-only limit a key");
    }
    Ok((api::ImportKeyRequest { access_key: pair.access_key, secret_key: pair.secret_key, ..asked }, stated))
}

fn has_minio_policy(members: &Map<String, Value>) -> bool {
    ["policy", "sessionPolicy", "parentUser"].iter().any(|name| members.get(*name).is_some_and(|value| !value.is_null()))
}

fn foreign_pair(members: &Map<String, Value>) -> anyhow::Result<(Credentials, KeyValidity)> {
    let field = |names: [&str; 2]| names.iter().find_map(|name| members.get(*name)?.as_str().filter(|value| !value.is_empty()));
    ensure!(field(["sessionToken", "session_token"]).is_none(), TEMPORARY);
    let expires_ns = minio::expiry(field(["expiration", "expiry"])).map_err(anyhow::Error::msg)?;
    let is_disabled = matches!(field(["accountStatus", "userStatus"]), Some("off" | "disabled"));
    let pair = Credentials {
        access_key: field(["accessKey", "access_key"]).context("no accessKey")?.into(),
        secret_key: field(["secretKey", "secret_key"]).context("no secretKey")?.into(),
    };
    Ok((pair, validity::checked(expires_ns, is_disabled)))
}

fn profile_pair(text: &str) -> anyhow::Result<Credentials> {
    // A file's only profile counts whatever its name.
    let text: String = match Vec::from_iter(text.split(['\n', '\r']).filter(|line| line.trim_start().starts_with('[')))[..] {
        [only] => text
            .split_inclusive(['\n', '\r'])
            .map(|line| line.strip_prefix(only).map_or(line.into(), |end| format!("[default]{end}")))
            .collect(),
        _ => text.into(),
    };
    let pair = credentials::parse(&text)?;
    ensure!(credentials::setting(&text, "aws_session_token").is_none_or(|token| token.is_empty()), TEMPORARY);
    Ok(pair)
}

/// An unknown field is an error, because it may limit the key.
fn own_key(mut members: Map<String, Value>) -> anyhow::Result<Imported> {
    // `key create --json` differs from an export in the fields below.
    // In an export, an entry without buckets has none.
    if members.remove("created_ns").is_some() && members.get("buckets").is_none_or(Value::is_null) {
        members.insert("buckets".into(), vec!["*"].into());
    }
    members.remove("last_used_ns");
    if let Some(expires_ns) = members.remove("expires_ns") {
        // jq may have rounded the number.
        let seconds = (expires_ns.as_f64().context("expires_ns is not a number")? / 1e9).round() as u64;
        members.insert("expires".into(), validity::time_text(seconds.saturating_mul(1_000_000_000)).into());
    }
    for (name, value) in members.get_mut("policy").and_then(Value::as_object_mut).into_iter().flatten() {
        if let Some(text) = value.as_str().filter(|_| name != "dialect") {
            *value = serde_json::to_value(policy::PolicyJson::parse(text).map_err(anyhow::Error::msg)?)?;
        }
    }
    serde_json::from_value::<KeyEntry>(members.into())?.request()?.context("no secret_key")
}

/// The flags can take rights away, and choose another name and owner.
fn narrowed(mut key: api::ImportKeyRequest, asked: api::ImportKeyRequest) -> anyhow::Result<api::ImportKeyRequest> {
    let had = key.settings.take().unwrap_or_default();
    let flags = asked.settings.unwrap_or_default();
    let mut buckets = had.buckets;
    let is_within = |wanted: &api::BucketNames, had: &api::BucketNames| wanted.names.iter().all(|name| had.names.contains(name));
    match (flags.buckets, asked.policy, key.policy.take()) {
        (None, None, own) => key.policy = own,
        (Some(wanted), None, None) if buckets.as_ref().is_none_or(|had| is_within(&wanted, had)) => buckets = Some(wanted),
        (_, Some(wanted), None) if buckets.is_none() => key.policy = Some(wanted),
        (_, Some(wanted), Some(own)) if policy::are_equal(&wanted.clone().try_into()?, &own.clone().try_into()?) => key.policy = Some(own),
        _ => bail!("the flags may allow more than the file does; leave them out, or import the key from a credentials file"),
    }
    key.settings = Some(api::CreateKeyRequest {
        name: if flags.name.is_empty() { had.name } else { flags.name },
        read_only: had.read_only || flags.read_only,
        buckets,
        uid: flags.uid.or(had.uid),
        gid: flags.gid.or(had.gid),
        umask: flags.umask.or(had.umask),
    });
    Ok(key)
}
