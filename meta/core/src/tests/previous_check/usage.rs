//! Recounts the usage of every bucket and directory quota, and checks that the inodes of a limited tree carry a project id.

use super::names::Inodes;
use super::{Report, number};
use crate::keys;
use crate::quota::links::{self, Links, Sweep};
use crate::quota::walk::Walk;
use crate::quota::{self, Account, Paths, QuotaPath};
use crate::record::{BucketRecord, Dentry, UploadRecord};
use crate::usage::Charge;
use crate::usage::census::{self, Census};
use crate::usage::uploads::{UploadUsage, sum_parts};
use holdfast_objstore_proto::meta::{ProjectId, Usage};
use holdfast_objstore_proto::{BucketId, InodeId, UploadId};
use std::collections::{BTreeMap, BTreeSet};

type Accounts = BTreeMap<(BucketId, ProjectId), Account>;

pub(super) fn check(r: &mut Report, inodes: &Inodes) {
    let accounts: Accounts = match quota::accounts(r.kv, None) {
        Ok(all) => all.into_iter().map(|(bucket, project, account)| ((bucket, project), account)).collect(),
        Err(e) => return r.say(e.to_string()),
    };
    rows(r, inodes, &accounts);
    recount(r, inodes, &accounts);
    r.all::<Links>(keys::QUOTA_LINKS);
    r.all::<Sweep>(keys::QUOTA_SWEEP);
}

fn rows(r: &mut Report, inodes: &Inodes, accounts: &Accounts) {
    let roots: BTreeSet<InodeId> = r.all::<BucketRecord>(keys::BUCKET).into_iter().map(|(_, bucket)| bucket.root).collect();
    let has_census = !r.all::<Census>(keys::CENSUS).is_empty();
    let paths: BTreeSet<Vec<u8>> = r.all::<QuotaPath>(keys::QUOTA_PATH).into_iter().map(|(key, _)| key).collect();
    for (&(bucket, project), account) in accounts {
        let root = inodes.get(&account.root).filter(|root| root.is_dir() && root.nlink > 0);
        let is_sound = root.is_some_and(|root| (root.bucket, root.project) == (bucket, project))
            && match project.is_none() {
                true => {
                    let projects = accounts.range((bucket, project)..=(bucket, ProjectId(u64::MAX))).count() - 1;
                    roots.contains(&account.root) && account.projects as usize == projects && (account.is_counted || has_census)
                }
                false => paths.contains(&keys::quota_path(bucket, project)[1..]) && account.usage.limits.is_set(),
            };
        r.expect(is_sound, || format!("the account of {project} in {bucket} disagrees with its directory or its other rows"));
    }
    let projects = accounts.keys().filter(|(_, project)| !project.is_none()).count();
    r.expect(paths.len() == projects, || format!("{projects} directory quotas have {} paths", paths.len()));
}

fn recount(r: &mut Report, inodes: &Inodes, accounts: &Accounts) {
    let counted_below = census::counted_below(r.kv).unwrap_or(0);
    let mut charges = uploads(r, accounts);
    charges.extend(inodes.iter().filter_map(|(ino, inode)| Some((Some(*ino), Charge::of(inode)?))));
    let mut sums = BTreeMap::<(BucketId, ProjectId), Usage>::new();
    for (ino, charge) in charges {
        for project in charge.projects() {
            let Some(account) = accounts.get(&(charge.bucket, project)) else { continue };
            let is_in_census = project.is_none() && !account.is_counted;
            if ino.is_none_or(|ino| ino != account.root && !(is_in_census && ino.0 >= counted_below)) {
                charge.apply_to(sums.entry((charge.bucket, project)).or_default(), u64::wrapping_add);
            }
        }
    }
    for ((bucket, project), Account { usage, .. }) in accounts {
        let counted = Usage { limits: usage.limits, ..sums.get(&(*bucket, *project)).copied().unwrap_or_default() };
        r.expect(*usage == counted, || format!("the usage of {project} in {bucket} is {usage:?}, but a recount gives {counted:?}"));
    }
}

fn uploads(r: &mut Report, accounts: &Accounts) -> Vec<(Option<InodeId>, Charge)> {
    let mut sums: BTreeMap<Vec<u8>, UploadUsage> = r.all::<UploadUsage>(keys::UPLOAD_USAGE).into_iter().collect();
    let mut charges = Vec::new();
    for (key, upload) in r.all::<UploadRecord>(keys::UPLOAD) {
        let (id, sum) = (UploadId(number(&key, 0)), sums.remove(&key));
        let is_sound = match sum {
            Some(sum) => sum_parts(r.kv, id).is_ok_and(|(_, bytes)| bytes == sum.bytes),
            None => accounts.get(&(upload.bucket, ProjectId::NONE)).is_none_or(|account| !account.is_counted),
        };
        r.expect(is_sound, || format!("the usage of upload {} disagrees with its parts", id.0));
        charges.extend(sum.map(|sum| (None, sum.charge(upload.bucket))));
    }
    r.expect(sums.is_empty(), || "an upload that has ended still has usage".into());
    charges
}

/// Every name in a limited tree is counted, and every counted inode has a name in its tree. A file with several names may belong to
/// another quota.
pub(super) fn check_trees(r: &mut Report, inodes: &Inodes) {
    let all = quota::accounts(r.kv, None).unwrap_or_default().into_iter();
    let accounts: Accounts = all.filter(|row| !row.1.is_none()).map(|(bucket, project, account)| ((bucket, project), account)).collect();
    if accounts.is_empty() {
        return;
    }
    let walks: BTreeSet<Vec<u8>> = r.all::<Walk>(keys::QUOTA_WALK).into_iter().map(|(key, _)| key).collect();
    let project = |ino: InodeId| inodes.get(&ino).map(|inode| (inode.bucket, inode.project)).filter(|id| accounts.contains_key(id));
    let (is_sweeping, mut inside, mut wrong) = (links::is_sweeping(r.kv).unwrap_or(false), BTreeSet::new(), Vec::new());
    for (key, entry) in r.all::<Dentry>(keys::DENTRY) {
        let dir = InodeId(number(&key, 0));
        let Some(wanted) = project(dir) else { continue };
        match project(entry.ino) {
            Some(own) => inside.extend((own == wanted).then_some(entry.ino)),
            None if is_sweeping || walks.contains(&keys::quota_walk(wanted.0, wanted.1, dir)[1..]) => {}
            None => wrong.push((wanted, entry.ino, "has a name in its directory and is not counted")),
        }
    }
    for ino in inodes.iter().filter(|(ino, inode)| inode.nlink > 0 && !inside.contains(ino)).map(|(ino, _)| *ino) {
        let own = project(ino).filter(|own| accounts[own].is_counted && accounts[own].root != ino);
        wrong.extend(own.map(|own| (own, ino, "is counted and has no name in its directory")));
    }
    let mut paths = Paths::default();
    for ((bucket, project), ino, what) in wrong {
        let path = paths.of(r.kv, bucket, project, accounts[&(bucket, project)].root).unwrap_or_default();
        r.say(format!("the quota on {path} in {bucket} is wrong: {ino} {what}; remove the quota and set it again"));
    }
}
