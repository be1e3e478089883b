//! The background copies that the metadata has committed. With the OSDs' listings, they show which bytes are stored twice.

use holdfast_objstore_proto::meta::{Command, Home};
use holdfast_objstore_proto::{InodeId, StripeId, StripeMeta};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The length of each stripe that is on the OSDs.
pub type Stored = BTreeMap<StripeId, u64>;

/// A new stripe and its length. Every voter applies the command, and the second site can use the same id.
type Written = (StripeId, u32);

#[derive(Default)]
pub struct Copies {
    /// The stripes with shards of their own that each pack has taken in.
    joined: BTreeMap<Written, Vec<StripeId>>,
    member_bytes: BTreeMap<StripeId, u64>,
    /// For each source, the bytes that each new stripe has taken from it for one file.
    moved: BTreeMap<StripeId, BTreeMap<(Written, InodeId), u64>>,
    /// The records that repair has replaced, each with its successor, since they were last taken.
    pub swaps: Vec<(Arc<StripeMeta>, Arc<StripeMeta>)>,
}

fn exists((id, len): &Written, stored: &Stored) -> bool {
    stored.get(id) == Some(&u64::from(*len))
}

impl Copies {
    pub fn note(&mut self, command: &Command) {
        match command {
            Command::Pack(pack) => {
                self.member_bytes.extend(pack.members.iter().map(|member| (member.stripe, member.len.into())));
                let own = pack.members.iter().filter(|member| member.from == Home::Shards);
                self.joined.insert((pack.stripe.id, pack.stripe.len), own.map(|member| member.stripe).collect());
            }
            Command::Relocate(relocate) | Command::RelocateUnshared(relocate) => {
                let mut files = BTreeMap::<InodeId, BTreeMap<StripeId, u64>>::new();
                for run in &relocate.runs {
                    *files.entry(run.ino).or_default().entry(run.from).or_default() += u64::from(run.len);
                }
                // A file with several sources is fragmented. Compaction may copy it once for each snapshot and clone.
                for (ino, sources) in files.into_iter().filter(|(_, sources)| sources.len() == 1) {
                    for (source, bytes) in sources {
                        self.moved.entry(source).or_default().insert(((relocate.stripe.id, relocate.stripe.len), ino), bytes);
                    }
                }
            }
            Command::SwapStripe { old, new } => self.swaps.push((old.clone(), new.clone())),
            _ => {}
        }
    }

    /// The bytes that are in a pack, and still in their own shards too.
    pub fn doubled_bytes(&self, stored: &Stored) -> u64 {
        let members = self.joined.iter().filter(|(pack, _)| exists(pack, stored)).flat_map(|(_, members)| members);
        members.filter_map(|member| stored.get(member)).sum()
    }

    /// A member of a pack whose copies for several files are longer than the member was.
    pub fn unshared(&self, stored: &Stored) -> Option<String> {
        self.moved.iter().find_map(|(source, copies)| {
            let mut files = BTreeMap::new();
            for ((_, ino), bytes) in copies.iter().filter(|((stripe, _), _)| exists(stripe, stored)) {
                let most = files.entry(*ino).or_default();
                *most = u64::max(*most, *bytes);
            }
            let len = *self.member_bytes.get(source)?;
            (files.len() > 1 && files.values().sum::<u64>() > len)
                .then(|| format!("{source} had {len} shared bytes, and these files now have copies of their own: {files:?}"))
        })
    }
}
