//! Recounts the usage of every bucket and directory quota, and checks that the inodes of a limited tree carry a project id.

use super::{Report, Rules, number, owners};
use crate::state::keys;
use crate::state::record::{BucketRecord, Inode, UploadRecord};
use crate::tracking::quota::links::{self, Links, Sweep};
use crate::tracking::quota::walk::Walk;
use crate::tracking::quota::{self, Account, Paths, QuotaPath};
use crate::tracking::usage::Charge;
use crate::tracking::usage::census::{self, Census};
use crate::tracking::usage::uploads::{UploadUsage, sum_parts};
use holdfast_objstore_proto::meta::{ProjectId, Usage};
use holdfast_objstore_proto::{BucketId, InodeId, UploadId};
use std::collections::{BTreeMap, BTreeSet};

type AccountId = (BucketId, ProjectId);
pub(super) type Accounts = BTreeMap<AccountId, Account>;

pub(super) struct Recount {
    rules: Rules,
    accounts: Accounts,
    sums: BTreeMap<AccountId, Usage>,
    counted_below: u64,
    is_sweeping: bool,
    owners: owners::Recount,
}

impl Recount {
    pub fn new(r: &mut Report, rules: Rules) -> Self {
        let all = r.ok(quota::accounts(r.kv, None)).unwrap_or_default();
        let accounts = all.into_iter().map(|(bucket, project, account)| ((bucket, project), account)).collect();
        let (counted_below, is_sweeping) = (census::counted_below(r.kv).unwrap_or(0), links::is_sweeping(r.kv).unwrap_or(false));
        Self { rules, accounts, sums: BTreeMap::new(), counted_below, is_sweeping, owners: owners::Recount::default() }
    }

    pub fn add(&mut self, ino: InodeId, inode: &Inode) {
        if let Some(charge) = Charge::of(inode) {
            self.charge(Some(ino), charge);
            if let Some(whole) = self.accounts.get(&(charge.bucket, ProjectId::NONE)) {
                self.owners.add(whole, ino, &charge);
            }
        }
    }

    pub fn add_shared_version(&mut self, bucket: BucketId) {
        self.charge(None, Charge::of_shared_version(bucket));
    }

    fn charge(&mut self, ino: Option<InodeId>, charge: Charge) {
        for project in charge.projects() {
            let Some(account) = self.accounts.get(&(charge.bucket, project)) else { continue };
            let is_in_census = project.is_none() && !account.is_counted;
            if ino.is_none_or(|ino| ino != account.root && !(is_in_census && ino.0 >= self.counted_below)) {
                charge.apply_to(self.sums.entry((charge.bucket, project)).or_default(), u64::wrapping_add);
            }
        }
    }

    /// The directory quota, if its tree is checked.
    fn quota(&self, id: AccountId) -> Option<&Account> {
        self.accounts.get(&id).filter(|_| self.rules == Rules::All && !id.1.is_none())
    }

    /// Every name in a limited tree is counted. A file with several names may belong to another quota.
    pub fn check_name(&self, r: &mut Report, dir: InodeId, of_dir: AccountId, ino: InodeId, inode: &Inode) {
        let is_uncounted = self.quota(of_dir).is_some() && self.quota((inode.bucket, inode.project)).is_none();
        if is_uncounted && !self.is_sweeping && !r.has(&keys::quota_walk(of_dir.0, of_dir.1, dir)) {
            self.complain(r, of_dir, ino, "has a name in its directory and is not counted");
        }
    }

    /// For an inode without a name in a directory of its own project.
    pub fn check_outside(&self, r: &mut Report, ino: InodeId, inode: &Inode) {
        let own = (inode.bucket, inode.project);
        if inode.nlink > 0 && self.quota(own).is_some_and(|account| account.is_counted && account.root != ino) {
            self.complain(r, own, ino, "is counted and has no name in its directory");
        }
    }

    fn complain(&self, r: &mut Report, (bucket, project): AccountId, ino: InodeId, what: &str) {
        let path = Paths::default().of(r.kv, bucket, project, self.accounts[&(bucket, project)].root).unwrap_or_default();
        r.say(format!("the quota on {path} in {bucket} is wrong: {ino} {what}; remove the quota and set it again"));
    }

    /// Call it after every inode was added.
    pub fn finish(mut self, r: &mut Report) {
        rows(r, &self.accounts);
        self.add_uploads(r);
        std::mem::take(&mut self.owners).finish(r, &self.accounts);
        for ((bucket, project), Account { usage, .. }) in &self.accounts {
            let counted = Usage { limits: usage.limits, ..self.sums.get(&(*bucket, *project)).copied().unwrap_or_default() };
            r.expect(*usage == counted, || format!("the usage of {project} in {bucket} is {usage:?}, but a recount gives {counted:?}"));
        }
        r.count::<Links>(keys::QUOTA_LINKS);
        r.count::<Sweep>(keys::QUOTA_SWEEP);
        r.each_raw(keys::LIVE_ONLY, |r, key, _| {
            let bucket = BucketId(key.last_chunk().map_or(0, |id| u32::from_be_bytes(*id)));
            let is_limited = self.accounts.get(&(bucket, ProjectId::NONE)).is_some_and(|whole| whole.usage.limits.is_set());
            r.expect(is_limited, || format!("{bucket} leaves its versions out of a quota that it does not have"));
        });
        if self.rules == Rules::All {
            r.count::<Walk>(keys::QUOTA_WALK);
        }
    }

    fn add_uploads(&mut self, r: &mut Report) {
        let mut charged = 0;
        r.each(keys::UPLOAD, |r, key, upload: UploadRecord| {
            let id = UploadId(number(key, 0));
            let is_sound = match r.get::<UploadUsage>(&keys::upload_usage(id)) {
                Some(sum) => {
                    charged += 1;
                    self.charge(None, sum.charge(upload.bucket));
                    sum_parts(r.kv, id).is_ok_and(|(_, bytes)| bytes == sum.bytes)
                }
                None => self.accounts.get(&(upload.bucket, ProjectId::NONE)).is_none_or(|account| !account.is_counted),
            };
            r.expect(is_sound, || format!("the usage of upload {} disagrees with its parts", id.0));
        });
        let sums = r.count::<UploadUsage>(keys::UPLOAD_USAGE);
        r.expect(sums == charged, || "an upload that has ended still has usage".into());
    }
}

fn rows(r: &mut Report, accounts: &Accounts) {
    let roots: BTreeSet<InodeId> = r.all::<BucketRecord>(keys::BUCKET).into_iter().map(|(_, bucket)| bucket.root).collect();
    let has_census = !r.all::<Census>(keys::CENSUS).is_empty();
    let paths: BTreeSet<Vec<u8>> = r.all::<QuotaPath>(keys::QUOTA_PATH).into_iter().map(|(key, _)| key).collect();
    for (&(bucket, project), account) in accounts {
        let root = r.inode(account.root).filter(|root| root.is_dir() && root.nlink > 0);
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
