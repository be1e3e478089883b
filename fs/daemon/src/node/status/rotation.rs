//! The warnings about secrets that predate a rotation of the cluster's keys. Only a leader or a single process gives them.

use super::Status;
use crate::node::LocalNode;
use crate::node::buckets::text;
use crate::node::keys::copies::OpenCopy;
use crate::storage::sealing::SealingKeys;
use holdfast_fs_node::Condition;
use holdfast_meta_core::{KvRead, StateError, access_key, access_keys, cluster_map, cluster_secrets, events, read, replication};
use holdfast_meta_server::Service;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_proto::cluster::Term;
use parking_lot::Mutex;

/// More would bury the other warnings.
const WARNINGS_MAX: usize = 20;

/// The keys of a cluster that has been rotated.
pub(crate) struct Rotated {
    keys: SealingKeys,
    /// A term in which no such secret was left. The search is not repeated in it, so it costs nothing once the secrets are replaced.
    clean_in: Mutex<Option<Term>>,
}

impl Rotated {
    pub fn of(keys: Option<SealingKeys>) -> Option<Rotated> {
        keys.filter(SealingKeys::is_rotated).map(|keys| Rotated { keys, clean_in: Mutex::default() })
    }
}

pub(super) fn add_status(status: &mut Status, node: &LocalNode, service: &Service) {
    let Some(Rotated { keys, clean_in }) = &node.rotated else { return };
    status.more["key_generation"] = keys.generation.into();
    // An edit of any node's `credentials` file can bring the former root key back within a term.
    let accepts_exposed_root = keys.exposed_root == Some(node.root.accepted.fingerprint());
    if !accepts_exposed_root && *clean_in.lock() == Some(service.term()) {
        return;
    }

    let is_exposed_alone = node.mode.member().is_none() && accepts_exposed_root;
    // Other conditions report metadata that does not answer.
    let Ok(mut found) = service.read(|kv| find_all(kv, keys, is_exposed_alone)) else { return };
    if found.is_empty() {
        *clean_in.lock() = Some(service.term());
    }

    let more = found.len().saturating_sub(WARNINGS_MAX);
    found.truncate(WARNINGS_MAX);
    status.verdict.add("", found.into_iter().chain((more > 0).then_some(Condition::MoreSecretsPredateRotation(more))));
}

/// A single process keeps its root key outside the metadata.
fn find_all(kv: &dyn KvRead, keys: &SealingKeys, has_exposed_root: bool) -> Result<Vec<Condition>, StateError> {
    let has_exposed_root = has_exposed_root || cluster_secrets(kv)?.is_some_and(|secrets| keys.needs_retired(&secrets.s3_keys.0));
    let root = Condition::SecretPredatesRotation("the root key".into(), "run `holdfast key set --root --new-secret`".into());

    let mut found = Vec::from_iter(has_exposed_root.then_some(root));
    for part in [webhooks(kv, keys)?, replicas(kv, keys)?, ended_tokens(kv)?, s3_keys(kv, keys)?] {
        found.extend(part);
    }
    Ok(found)
}

fn s3_keys(kv: &dyn KvRead, keys: &SealingKeys) -> Result<Vec<Condition>, StateError> {
    let mut found = Vec::new();
    for key in access_keys(kv)? {
        if access_key(kv, &key.id)?.is_some_and(|stored| keys.needs_retired(&stored.sealed_secret.0)) {
            let name = if key.name.is_empty() { String::new() } else { format!(" ({})", key.name) };
            let remedy = format!("run `holdfast key set {} --new-secret`, or delete the key", shell_word(&key.id));
            found.push(Condition::SecretPredatesRotation(format!("the S3 key {}{name}", key.id), remedy));
        }
    }
    Ok(found)
}

fn webhooks(kv: &dyn KvRead, keys: &SealingKeys) -> Result<Vec<Condition>, StateError> {
    let mut found = Vec::new();
    for webhook in events::webhooks(kv)? {
        let (what, flags) = match (keys.needs_retired(&webhook.endpoint.url.0), keys.needs_retired(&webhook.endpoint.secret.0)) {
            (true, true) => ("the endpoint", "--url URL --secret-file FILE"),
            (true, false) => ("the URL", "--url URL"),
            (false, true) => ("the secret", "--secret-file FILE"),
            (false, false) => continue,
        };
        let remedy = format!("run `holdfast webhook set {} {flags}`", webhook.name);
        found.push(Condition::SecretPredatesRotation(format!("{what} of the webhook {}", webhook.name), remedy));
    }
    Ok(found)
}

/// A promoted replica has no remedy here. Its copied keys get their warnings once they are activated.
fn replicas(kv: &dyn KvRead, keys: &SealingKeys) -> Result<Vec<Condition>, StateError> {
    let mut found = Vec::new();
    for replica in replication::replicas(kv)?.into_iter().filter(|replica| !replica.is_promoted) {
        let Some(bucket) = read::bucket_by_id(kv, replica.bucket)?.map(|bucket| text(&bucket.name)) else { continue };
        if keys.needs_retired(&replica.config.sealed_token.0) {
            let remedy = format!("create another at its source, and run `holdfast replica set {bucket} --token-file FILE`");
            found.push(Condition::SecretPredatesRotation(format!("the token of the replica {bucket}"), remedy));
        }

        let copy = replication::copied_keys(kv, replica.bucket)?.and_then(|copy| OpenCopy::open(keys, &copy));
        for id in copy.into_iter().flat_map(|copy| copy.exposed) {
            let remedy = "give it a new secret at the source".into();
            found.push(Condition::SecretPredatesRotation(format!("the S3 key {id:.128} that the replica {bucket} has copied"), remedy));
        }
    }
    Ok(found)
}

fn ended_tokens(kv: &dyn KvRead) -> Result<Vec<Condition>, StateError> {
    let Some((map, secrets)) = cluster_map(kv)?.zip(cluster_secrets(kv)?) else { return Ok(Vec::new()) };
    let ended = map.tokens.iter().filter(|(id, token)| token.replicated_buckets().is_some() && !secrets.token_hashes.contains_key(id));
    Ok(ended.map(|(id, _)| Condition::ReplicaTokenEnded(id.0)).collect())
}
