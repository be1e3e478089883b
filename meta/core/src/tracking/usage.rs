//! Counts the bytes and files of each bucket, of each directory quota, and of users and groups.
//!
//! Every write of an inode goes through `dir::put`, which notes the inode's old and new charge in the transaction's [`Ledger`]. An inode
//! remembers the charge that it was decoded with, so this costs no read. [`settle`] then changes the accounts and checks their limits.
//!
//! The sums wrap, because 1,024 sparse files of the largest size exceed 64 bits. They are right again when those files are gone.

pub(crate) mod census;
pub(crate) mod owners;
pub(crate) mod uploads;

use crate::state::fail::Done;
use crate::state::keys;
use crate::state::record::{Inode, default_if_absent, encode, load};
use crate::state::tx::Tx;
use crate::tracking::quota::{links, live_only};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{AccountId, Amount, Kind, MetaError, Owner, ProjectId, QuotaShortage, Usage};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// The row of a bucket or of a directory quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The top directory, which is not counted itself.
    pub root: InodeId,
    pub usage: Usage,
    /// False while what existed before the account is being counted.
    pub is_counted: bool,
    /// Of a bucket: the number of its directory quotas.
    pub projects: u32,
    /// Of a bucket with quotas for users or groups. Without one, the record ends before this field.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "default_if_absent")]
    pub owners: Option<owners::Progress>,
}

impl Account {
    pub(crate) fn new(root: InodeId, is_counted: bool) -> Self {
        Self { root, usage: Usage::default(), is_counted, projects: 0, owners: None }
    }
}

/// What one inode or upload adds to its accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Charge {
    pub bucket: BucketId,
    pub project: ProjectId,
    /// `None` for what counts for no user or group: the old versions of a tree, and the parts of uploads.
    pub owner: Option<Owner>,
    pub amount: Amount,
    pub is_unlinked: bool,
    /// Only versions keep the inode.
    pub is_old_version: bool,
}

impl Charge {
    /// `None` for a released orphan, and once the reaper has begun with the inode.
    pub fn of(inode: &Inode) -> Option<Self> {
        let amount = Amount { bytes: if inode.kind() == Kind::File { inode.size } else { 0 }, files: 1 };
        let is_old_version = inode.nlink == 0 && inode.is_linked();
        (!inode.reaping() && !inode.is_released()).then_some(Self {
            bucket: inode.bucket,
            project: inode.project,
            owner: (!is_old_version).then_some(Owner { uid: inode.uid, gid: inode.gid }),
            amount,
            is_unlinked: !inode.is_linked(),
            is_old_version,
        })
    }

    /// An old version whose inode is charged for something else.
    pub fn of_shared_version(bucket: BucketId) -> Self {
        Self { bucket, project: ProjectId::NONE, owner: None, amount: Amount::ONE_FILE, is_unlinked: false, is_old_version: true }
    }

    pub fn projects(&self) -> impl Iterator<Item = ProjectId> + use<> {
        std::iter::once(ProjectId::NONE).chain(Some(self.project).filter(|project| !project.is_none()))
    }

    /// `combine` is `u64::wrapping_add` or `u64::wrapping_sub`.
    pub fn apply_to(&self, usage: &mut Usage, combine: fn(u64, u64) -> u64) {
        usage.used = usage.used.zip(self.amount, combine);
        if self.is_unlinked {
            usage.unlinked = usage.unlinked.zip(self.amount, combine);
        }
    }
}

/// A charge before and after a transaction.
type Entry = (Option<Charge>, Option<Charge>);

/// The changes of usage in one transaction.
#[derive(Default)]
pub(crate) struct Ledger {
    inodes: BTreeMap<InodeId, Entry>,
    uploads: Vec<Entry>,
    shared_versions: Vec<Entry>,
    pub links: links::Changes,
    /// Why a quota has refused the transaction.
    pub shortage: Option<QuotaShortage>,
}

impl Ledger {
    /// `stored` counts only in the first note that changes the inode's charge.
    pub fn note(&mut self, ino: InodeId, stored: Option<Charge>, new: Option<Charge>) {
        match self.inodes.get_mut(&ino) {
            Some(entry) => entry.1 = new,
            None if stored != new => _ = self.inodes.insert(ino, (stored, new)),
            None => {}
        }
    }

    pub fn note_shared_version(&mut self, bucket: BucketId, is_added: bool) {
        let charge = Some(Charge::of_shared_version(bucket));
        self.shared_versions.push(if is_added { (None, charge) } else { (charge, None) });
    }
}

pub fn account(kv: &(impl KvRead + ?Sized), bucket: BucketId, project: ProjectId) -> Result<Option<Account>, StateError> {
    load(kv, &keys::account(bucket, project))
}

pub(crate) fn put_account(tx: &mut Tx, bucket: BucketId, project: ProjectId, account: &Account) {
    tx.put(keys::account(bucket, project), encode(account));
}

/// The part of a tree's usage that only versions keep. A bucket without any has no row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OldVersions(pub Amount);

pub(crate) fn old_versions(kv: &dyn KvRead, bucket: BucketId) -> Result<Amount, StateError> {
    Ok(load::<OldVersions>(kv, &keys::old_versions(bucket))?.unwrap_or_default().0)
}

fn count_old_version(tx: &mut Tx, charge: &Charge, combine: fn(u64, u64) -> u64) -> Result<(), StateError> {
    let key = keys::old_versions(charge.bucket);
    match old_versions(tx, charge.bucket)?.zip(charge.amount, combine) {
        sum if sum == Amount::default() => tx.delete(key),
        sum => tx.put(key, encode(&OldVersions(sum))),
    }
    Ok(())
}

/// The number of old versions that are charged apart from their inode. A bucket without any has no row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedVersions(pub u64);

pub(crate) fn shared_versions(kv: &dyn KvRead, bucket: BucketId) -> Result<u64, StateError> {
    Ok(load::<SharedVersions>(kv, &keys::shared_versions(bucket))?.unwrap_or_default().0)
}

fn count_shared_version(tx: &mut Tx, (old, new): &Entry) -> Result<(), StateError> {
    let Some(Charge { bucket, .. }) = old.or(*new) else { return Ok(()) };
    let key = keys::shared_versions(bucket);

    match shared_versions(tx, bucket)?.wrapping_add_signed(if new.is_some() { 1 } else { -1 }) {
        0 => tx.delete(key),
        count => tx.put(key, encode(&SharedVersions(count))),
    }
    Ok(())
}

/// An account that a transaction changes.
struct Changed {
    id: (BucketId, ProjectId),
    /// `None` below format level 3, and for a bucket or quota that was removed.
    stored: Option<Account>,
    usage: Usage,
    /// What has lost its last name in this transaction, such as the object that a PUT replaces.
    released: Amount,
    /// Inodes from this one on are left to the census.
    counted_below: u64,
}

impl Changed {
    fn load(tx: &Tx, id: (BucketId, ProjectId)) -> Result<Self, StateError> {
        let stored = account(tx, id.0, id.1)?;
        let is_in_census = id.1.is_none() && stored.is_some_and(|account| !account.is_counted);
        let counted_below = if is_in_census { census::counted_below(tx)? } else { u64::MAX };
        Ok(Self { id, stored, usage: stored.map(|account| account.usage).unwrap_or_default(), released: Amount::default(), counted_below })
    }
}

/// The quotas that may refuse a transaction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Enforced {
    pub bucket: bool,
    pub directories: bool,
    pub owners: bool,
    /// The unlinked files of an owner take no room. Below format level 9, a restore leaves each deleted inode behind as one.
    pub ignores_unlinked: bool,
}

/// The one check of a command against a limit.
fn check_room(tx: &mut Tx, bucket: BucketId, account: AccountId, usage: Usage, need: Amount) -> Done<()> {
    if need.fits_in(usage.room()) {
        return Ok(());
    }

    let versions = if account == AccountId::Bucket { live_only::version_usage(tx.before(), bucket)?.charged() } else { Amount::default() };
    tx.ledger.shortage = Some(QuotaShortage { bucket, account, usage, need, versions });
    Err(MetaError::QuotaExceeded.into())
}

/// Applies the ledger to the accounts. Fails when the transaction adds more than an `enforced` quota has room for.
pub(crate) fn settle(tx: &mut Tx, enforced: Enforced) -> Done<()> {
    links::settle(tx)?;
    let Ledger { inodes, uploads, shared_versions, .. } = std::mem::take(&mut tx.ledger);
    shared_versions.iter().try_for_each(|entry| count_shared_version(tx, entry))?;

    let others = uploads.into_iter().chain(shared_versions).map(|entry| (None, entry));
    let entries = inodes.into_iter().map(|(ino, entry)| (Some(ino), entry)).chain(others);
    let mut accounts = SmallVec::<Changed, 2>::new();
    let mut owners = owners::Changes::default();
    for (ino, (old, new)) in entries {
        let loses_name = old.is_some_and(|old| !old.is_unlinked) && new.is_some_and(|new| new.is_unlinked);
        for (charge, is_new) in [(old, false), (new, true)] {
            let Some(charge) = charge else { continue };
            if charge.is_old_version {
                count_old_version(tx, &charge, if is_new { u64::wrapping_add } else { u64::wrapping_sub })?;
            }
            for project in charge.projects() {
                let id = (charge.bucket, project);
                if accounts.iter().all(|changed| changed.id != id) {
                    accounts.push(Changed::load(tx, id)?);
                }
                let Some(changed) = accounts.iter_mut().find(|changed| changed.id == id) else { continue };
                let Some(stored) = changed.stored else { continue };
                if ino.is_some_and(|ino| ino == stored.root || ino.0 >= changed.counted_below) {
                    continue;
                }
                charge.apply_to(&mut changed.usage, if is_new { u64::wrapping_add } else { u64::wrapping_sub });
                if is_new && loses_name {
                    changed.released = changed.released.zip(charge.amount, u64::saturating_add);
                }

                if let Some((ino, progress)) = ino.zip(stored.owners).filter(|(ino, progress)| progress.has_passed(*ino)) {
                    debug_assert!(project.is_none(), "only a bucket counts the owner of {ino}");
                    if is_new {
                        owners.add(&charge, progress, loses_name);
                    } else {
                        owners.subtract(&charge, progress);
                    }
                }
            }
        }
    }
    for Changed { id, stored, usage, released, .. } in accounts {
        let Some(stored) = stored else { continue };
        let (account, is_enforced) =
            if id.1.is_none() { (AccountId::Bucket, enforced.bucket) } else { (AccountId::Directory(id.1), enforced.directories) };

        if is_enforced {
            let (mut before, mut after) = (stored.usage, usage);
            // A version that returns adds to the live files, although the whole usage stays the same.
            if id.1.is_none() && usage.limits.is_set() && live_only::is_set(tx, id.0)? {
                before = live_only::version_usage(tx.before(), id.0)?.limited_part(before);
                after = live_only::version_usage(tx, id.0)?.limited_part(after);
            }
            let growth = after.used.zip(before.used, u64::saturating_sub).zip(released, u64::saturating_sub);
            check_room(tx, id.0, account, before, growth)?;
        }

        if stored.usage != usage {
            put_account(tx, id.0, id.1, &Account { usage, ..stored });
        }
    }

    owners.note_flat_versions(tx)?;
    owners.apply(tx, enforced)
}
