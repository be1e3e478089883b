//! `holdfast key …`: creates, lists, changes and deletes S3 access keys.

mod file;
mod share;

use super::token::make_output_private;
use crate::args::{Key, SetKey, ValidityFlags};
use crate::input;
use crate::prompt::Asking;
use crate::table::{or_dash, print_json, render};
use anyhow::{anyhow, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::keys::policy;
use holdfast_fs_daemon::node::keys::validity::{checked, time_text};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_host::credentials::REGION;
use holdfast_objstore_proto::access::KeyValidity;
use std::path::Path;

pub async fn run(command: Key) -> anyhow::Result<()> {
    match command {
        Key::Create { name, permissions, validity, import, policy, dialect, json, of } => {
            let policy = policy.map(|path| read_policy(&path, dialect.as_deref())).transpose()?;
            let settings = permissions.request(name.unwrap_or_default());
            let mut request = api::ImportKeyRequest { settings: Some(settings.clone()), policy, ..Default::default() };
            let asked = validity_request(*validity)?;
            let mut validity = checked(asked.expires_ns, asked.disabled == Some(true));
            if let Some(path) = &import {
                let (imported, stated) = file::import_request(path, request)?;
                request = imported;
                validity = file::shortened(&stated, &asked)?;
            }

            let mut client = of.connect().await?;
            let key = if import.is_none() && request.policy.is_none() && validity.is_unlimited() {
                client.call(settings).await?
            } else {
                import_key(&mut client, request, &validity).await?.key.unwrap_or_default()
            };

            protect_output();
            if json {
                print_json(&key)?
            } else if import.is_some() {
                println!("imported the key {}", key.access_key)
            } else {
                print_credentials(&key)
            }

            note_validity(&key);
            note_missing_buckets(&mut client, &key).await;
        }
        Key::Set(flags) => set(*flags).await?,
        Key::Share(flags) => share::run(*flags).await?,
        Key::List { data, json } => {
            let keys = data.connect().await?.call(api::ListKeysRequest {}).await?.keys;
            if json { print_json(&keys)? } else { print_table(keys) }
        }
        Key::Delete { key, removal, of } => {
            let mut client = of.connect().await?;
            if removal.permits("delete the key", async || losses(&client.call(api::ListKeysRequest {}).await?.keys, &key)).await? {
                println!("deleted the key {}", client.call(api::DeleteKeyRequest { key }).await?.access_key);
            }
        }
    }
    Ok(())
}

/// A key without a validity goes through the method that older nodes have too.
pub(super) async fn import_key(
    client: &mut Client,
    key: api::ImportKeyRequest,
    validity: &KeyValidity,
) -> anyhow::Result<api::ImportKeyReply> {
    if validity.is_unlimited() {
        return client.call(key).await;
    }
    client.call(api::ImportKeyWithValidityRequest { key: Some(key), expires_ns: validity.expires_ns, disabled: validity.is_disabled }).await
}

/// What the flags ask for, without a key.
fn validity_request(ValidityFlags { expires, disable, enable }: ValidityFlags) -> anyhow::Result<api::SetKeyValidityRequest> {
    let moment = expires.map(|expires| expires.moment_ns(Asking::OnTerminal)).transpose()?;
    let disabled = (disable || enable).then_some(disable);
    Ok(api::SetKeyValidityRequest { change: None, expires_ns: moment.flatten(), never_expires: moment == Some(None), disabled })
}

fn state(key: &api::Key) -> &'static str {
    checked(key.expires_ns, key.disabled).refusal(RealClock.wall_ns()).unwrap_or("enabled")
}

fn note_validity(key: &api::Key) {
    match (state(key), key.expires_ns) {
        ("enabled", None) => {}
        ("enabled", Some(wall_ns)) => eprintln!("the key expires at {}", time_text(wall_ns)),
        (state, _) => eprintln!("note: the key is {state}; see `holdfast key set --help`"),
    }
}

async fn set(flags: SetKey) -> anyhow::Result<()> {
    let SetKey { key, permissions, validity, read_write, all_buckets, policy, dialect, new_secret, json, of, .. } = flags;
    let mut policy = policy.map(|path| read_policy(&path, dialect.as_deref())).transpose()?;
    if let Some(policy) = policy.as_mut().filter(|policy| dialect.is_none() && policy.dialect == "aws") {
        // A plain document says nothing about its dialect, so the key's stays.
        policy.dialect.clear();
    }

    let api::CreateKeyRequest { read_only, buckets, uid, gid, umask, .. } = permissions.request(String::new());
    let read_only = (read_only || read_write).then_some(read_only);
    let names_buckets = buckets.is_some();
    let validity = validity_request(validity)?;

    let mut client = of.connect().await?;
    let changed = match key {
        Some(key) => {
            let change = api::SetKeyRequest { key, read_only, buckets, all_buckets, policy, uid, gid, umask, new_secret };
            if validity == api::SetKeyValidityRequest::default() {
                client.call(change).await?
            } else {
                client.call(api::SetKeyValidityRequest { change: Some(change), ..validity }).await?
            }
        }
        None => renew_root_secret(&mut client).await?,
    };

    if new_secret {
        protect_output();
    }
    if json {
        print_json(&changed)?;
    } else if new_secret {
        print_credentials(&changed);
        note_validity(&changed);
    } else {
        // Only the list has the last use. The change is stored already, so a failure to list is no error.
        let listed = client.call(api::ListKeysRequest {}).await.unwrap_or_default().keys;
        let last_used_ns = listed.iter().find(|key| key.access_key == changed.access_key).and_then(|key| key.last_used_ns);
        print_table(vec![api::Key { last_used_ns, ..changed.clone() }]);
    }

    if names_buckets {
        note_missing_buckets(&mut client, &changed).await;
    }
    Ok(())
}

async fn renew_root_secret(client: &mut Client) -> anyhow::Result<api::Key> {
    let reply = client.call(api::RenewRootSecretRequest {}).await?;
    for host in &reply.unconfirmed_nodes {
        eprintln!("warning: {host} has not confirmed the change; if it runs, it accepts the former secret until it hears from the leader");
    }
    Ok(reply.key.unwrap_or_default())
}

fn protect_output() {
    if let Err(e) = make_output_private() {
        tracing::warn!("other users may be able to read the key: {e}");
    }
}

fn read_policy(path: &Path, dialect: Option<&str>) -> anyhow::Result<api::KeyPolicy> {
    let read = policy::read_file(&input::read(path)?, dialect.map(policy::dialect).transpose()?);
    let read = read.map_err(|why| anyhow!("the policy in {} is refused: {why}", path.display()))?;
    if dialect.is_none() && policy::seems_written_for_minio(&read) {
        eprintln!("note: by AWS's rules, BUCKET/* does not let the key list the bucket; a policy from MinIO needs --dialect minio");
    }
    Ok(read.into())
}

/// The key is stored already, so a failure to list the buckets is no error.
async fn note_missing_buckets(client: &mut Client, key: &api::Key) {
    let Some(named) = &key.buckets else { return };
    let Ok(existing) = client.call(api::ListBucketsRequest {}).await else { return };
    for name in named.names.iter().filter(|name| existing.buckets.iter().all(|bucket| bucket.name != **name)) {
        eprintln!("note: there is no bucket {}; the key applies to it once it is created", crate::table::printable(name));
    }
}

fn losses(keys: &[api::Key], wanted: &str) -> anyhow::Result<Vec<String>> {
    // An id goes before a name. The access keys of a MinIO user have that user's id as their name.
    let is_id = keys.iter().any(|key| key.access_key == wanted.trim());
    let named = keys.iter().filter(|key| key.access_key == wanted.trim() || !is_id && key.name == wanted.trim());
    let lines = Vec::from_iter(named.map(|key| format!("the key {} and its presigned URLs stop working for good", key.access_key)));
    ensure!(!lines.is_empty(), "there is no key {wanted}; see `holdfast key list`");
    Ok(lines)
}

fn print_credentials(key: &api::Key) {
    println!("[default]\naws_access_key_id = {}\naws_secret_access_key = {}\nregion = {REGION}", key.access_key, key.secret_key());
}

fn print_table(keys: Vec<api::Key>) {
    let head = ["ACCESS KEY", "ACCESS", "UID", "GID", "UMASK", "BUCKETS", "STATE", "EXPIRES", "LAST USE", "NAME"];
    print!("{}", render(&head, keys.into_iter().map(table_row)));
}

fn table_row(key: api::Key) -> Vec<String> {
    let access = match (key.read_only, &key.policy) {
        (true, _) if key.link.is_some() => "link",
        (false, _) if key.link.is_some() => "upload-link",
        (true, _) => "read-only",
        (false, Some(_)) => "policy",
        (false, None) => "read-write",
    };
    let buckets = match (&key.link, &key.buckets) {
        (Some(link), _) => format!("{}/{}", link.bucket, link.prefix),
        _ if key.policy.is_some() => "(policy)".into(),
        (_, None) => "*".into(),
        (_, Some(buckets)) if buckets.names.is_empty() => "-".into(),
        (_, Some(buckets)) => buckets.names.join(","),
    };

    let state = state(&key).into();
    let expires = key.expires_ns.map_or("never".into(), time_text);
    let last_use = or_dash(key.last_used_ns.map(|hour_ns| time_text(hour_ns).replace(":00Z", "Z")));
    vec![key.access_key, access.into(), or_dash(key.uid), or_dash(key.gid), or_dash(key.umask), buckets, state, expires, last_use, key.name]
}
