//! The S3 keys that a source sends, and the sealed copy that each of its replicas stores.
//!
//! ```text
//! "holdfast-keys-1\n" · the source's cluster id, u128 big-endian · the protobuf messages SourceKeys and Exposed, whose tags differ
//! ```
//!
//! The first line keeps a copy from passing for another sealed value. Nothing in a copy is checked before its activation.

use super::portable::PortableKey;
use super::{Keyring, table, withheld};
use crate::api::{self, Result};
use crate::node::buckets::name;
use crate::node::call::{Metadata, internal_call};
use crate::storage::sealing::SealingKeys;
use anyhow::{Context, ensure};
use holdfast_meta_core::replication::copied_keys;
use holdfast_meta_server::Service;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::access::{CopiedKeys, S3Change};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::meta::Command;
use parking_lot::Mutex;
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

const FIRST_LINE: &[u8] = b"holdfast-keys-1\n";
/// A copy is one command of the metadata log, which takes 4 MiB.
const BYTES_MAX: usize = 3 << 20;

/// An opened copy. It holds secrets, so it has no `Debug`.
pub(crate) struct OpenCopy {
    pub cluster: u128,
    pub keys: api::SourceKeys,
    pub received_ns: u64,
    /// The ids of the keys whose secrets were here before a rotation.
    pub exposed: BTreeSet<String>,
}

/// A copy is sealed again when any of its keys changes. This remembers the others, and is empty without a rotation.
#[derive(Message)]
struct Exposed {
    #[prost(string, repeated, tag = "1000")]
    ids: Vec<String>,
}

impl OpenCopy {
    /// `None` if it was sealed with a key that is lost.
    pub fn open(sealing: &SealingKeys, copy: &CopiedKeys) -> Option<OpenCopy> {
        let plaintext = sealing.open_stored(&copy.sealed.0)?;
        let (cluster, messages) = plaintext.strip_prefix(FIRST_LINE)?.split_first_chunk()?;
        let keys = api::SourceKeys::decode(messages).ok()?;

        let exposed = match sealing.needs_retired(&copy.sealed.0) {
            true => keys.keys.iter().filter(|key| !withheld::is_placeholder(key)).map(|key| key.access_key.clone()).collect(),
            false => Exposed::decode(messages).ok()?.ids.into_iter().collect(),
        };
        Some(OpenCopy { cluster: u128::from_be_bytes(*cluster), keys, received_ns: copy.received_ns, exposed })
    }

    /// Those of the `newer` keys that still have an exposed secret of this copy.
    fn still_exposed(&self, newer: &api::SourceKeys) -> Vec<String> {
        let exposed = self.keys.keys.iter().filter(|key| self.exposed.contains(&key.access_key));
        let secrets = BTreeSet::from_iter(exposed.map(|key| &key.secret_key));
        newer.keys.iter().filter(|key| secrets.contains(&key.secret_key)).map(|key| key.access_key.clone()).collect()
    }
}

/// By source cluster: the digest of the keys that this process has received last, and the time of the first copy with those.
#[derive(Default)]
pub(super) struct Received(Mutex<BTreeMap<u128, (Vec<u8>, u64)>>);

pub(crate) fn digest(keys: &api::SourceKeys) -> Vec<u8> {
    Sha256::digest(keys.encode_to_vec()).to_vec()
}

fn check_size(keys: &api::SourceKeys) -> anyhow::Result<()> {
    let limit = BYTES_MAX >> 20;
    ensure!(keys.encoded_len() <= BYTES_MAX, "the keys and their policies exceed {limit} MiB; use a token without --with-keys");
    Ok(())
}

impl Keyring {
    /// Leaves out the keys that a lost sealing key has made unusable, and the links, which name inodes of this cluster.
    pub async fn for_replicas(&self, request: &api::ReplicateKeysRequest) -> anyhow::Result<api::SourceKeys> {
        let mut keys = api::SourceKeys::default();
        for table::Row { key, .. } in table::all(&self.node).await?.into_iter().filter(|row| row.key.validity.link.is_none()) {
            if !key.validity.is_unlimited() && !request.knows_validity {
                keys.keys.push(withheld::placeholder(&key.rows.stored.key.id));
            } else if let Some(secret) = self.secret(&key.rows.stored) {
                keys.keys.push(PortableKey::of(key, secret).into());
            }
        }
        check_size(&keys).map(|()| keys)
    }

    /// Below level 10, an older release could still read the copy, and would drop the validity.
    pub fn request_copy(&self, bucket: &str, known: Option<&OpenCopy>) -> api::ReplicateKeysRequest {
        let digest = known.map(|copy| digest(&copy.keys)).unwrap_or_default();
        api::ReplicateKeysRequest { bucket: bucket.into(), digest, knows_validity: table::has_validity(&self.node) }
    }

    /// `keys` are those that the source has now, if it sends any.
    pub fn note_withheld(&self, source_bucket: &str, keys: Option<&api::SourceKeys>) {
        self.node.withheld_keys.note_received(source_bucket, keys.map_or(0, withheld::count));
    }

    pub async fn seal_copy(&self, cluster: u128, keys: &api::SourceKeys, previous: Option<&OpenCopy>) -> anyhow::Result<CopiedKeys> {
        check_size(keys)?;
        let exposed = Exposed { ids: previous.map(|copy| copy.still_exposed(keys)).unwrap_or_default() };
        let plaintext = [FIRST_LINE, &cluster.to_be_bytes()[..], &keys.encode_to_vec()[..], &exposed.encode_to_vec()[..]].concat();
        let sealed = Secret(self.sealing_keys().await?.current.seal(&plaintext));

        let received_ns = RealClock.wall_ns();
        let digest = digest(keys);
        let mut received = self.received.0.lock();
        if received.get(&cluster).is_none_or(|(latest, _)| *latest != digest) {
            received.insert(cluster, (digest, received_ns));
        }
        Ok(CopiedKeys { sealed, count: (keys.keys.len() - withheld::count(keys)) as u32, received_ns })
    }

    /// Whether no bucket has a younger copy with other keys. An activation takes the youngest copy.
    pub fn is_youngest(&self, copy: &OpenCopy) -> bool {
        let received = self.received.0.lock();
        received.get(&copy.cluster).is_some_and(|(latest, since_ns)| *latest == digest(&copy.keys) && copy.received_ns >= *since_ns)
    }

    /// `None` if it was sealed with a key that is lost.
    pub fn open_copy(&self, copy: &CopiedKeys) -> Option<OpenCopy> {
        OpenCopy::open(self.sealing.get()?, copy)
    }

    pub async fn copy_of(&self, bucket: &str) -> anyhow::Result<Option<OpenCopy>> {
        let Some(copy) = table::send(&self.node, GetCopiedKeys { bucket: bucket.into() }).await? else { return Ok(None) };
        let lost = || format!("the copied keys of {bucket} were sealed with a key that is lost; promote without --with-keys");
        self.open_copy(&copy).with_context(lost).map(Some)
    }
}

internal_call!(GetCopiedKeys { bucket: String } => postcard Option<CopiedKeys>, Metadata, read);
async fn read(r: GetCopiedKeys, service: &Service) -> Result<Option<CopiedKeys>> {
    let bucket = service.bucket(&name(&r.bucket))?.id;
    Ok(service.read(|kv| copied_keys(kv, bucket))?)
}

internal_call!(DropCopiedKeys { bucket: String } => postcard (), Metadata, discard);
async fn discard(r: DropCopiedKeys, service: &Service) -> Result<()> {
    let bucket = service.bucket(&name(&r.bucket))?.id;
    Ok(service.propose(Command::S3(S3Change::CopyKeys(bucket, None))).await.map(drop)?)
}
