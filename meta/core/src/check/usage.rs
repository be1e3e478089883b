//! Recounts the usage of every bucket and directory quota, and checks that the inodes of a limited tree carry a project id.

use super::names::Inodes;
use super::{Report, number};
use crate::keys;
use crate::quota::walk::Walk;
use crate::quota::{self, Account, QuotaPath};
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
    if accounts.keys().any(|(_, project)| !project.is_none()) {
        trees(r, inodes, &accounts);
    }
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

/// A file with several names may belong to another quota.
fn trees(r: &mut Report, inodes: &Inodes, accounts: &Accounts) {
    let walks: BTreeSet<Vec<u8>> = r.all::<Walk>(keys::QUOTA_WALK).into_iter().map(|(key, _)| key).collect();
    let project = |ino: InodeId| {
        let id = inodes.get(&ino).map(|inode| (inode.bucket, inode.project));
        id.filter(|id| !id.1.is_none() && accounts.contains_key(id))
    };
    for (key, entry) in r.all::<Dentry>(keys::DENTRY) {
        let dir = InodeId(number(&key, 0));
        let Some((bucket, wanted)) = project(dir) else { continue };
        let is_waiting = walks.contains(&keys::quota_walk(bucket, wanted, dir)[1..]);
        r.expect(project(entry.ino).is_some() || is_waiting, || format!("{} is in the tree of {wanted} and is not counted", entry.ino));
    }
}
