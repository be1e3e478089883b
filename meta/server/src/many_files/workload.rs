//! The commands that a mount, the packer and the reapers commit for small files. Each file has six rows.

use super::Result;
use crate::state::{State, decode_reply, encode_request};
use bytes::Bytes;
use futures::executor::block_on;
use holdfast_meta_core::limits::{REAP_CHUNKS_MAX, REAP_ORPHANS_MAX};
use holdfast_meta_core::{SERVICE_EPOCH, SERVICE_SESSION, read};
use holdfast_meta_log::raft::sole_member_tail;
use holdfast_meta_log::{Entry, StateMachine};
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{
    Change, Command, Extent, Home, Inline, Kind, Name, Outcome, Owner, Pack, PackMember, Publish, Reply, Request, Shape, Step,
};
use holdfast_objstore_proto::{BucketId, Code, Codec, InodeId, OsdId, SessionEpoch, SessionId, StripeId, StripeMeta};
use std::sync::Arc;

/// They fit into one batch and one pack.
pub(super) const FILES_PER_DIR: u64 = 500;
pub(super) const NODE: u64 = 1;
const CONTENT: &[u8] = &[7; 500];
const OWNER: Owner = Owner { uid: 1000, gid: 1000 };
/// A time of today, because earlier times have a shorter encoding.
const NOW_NS: i64 = 1_800_000_000_000_000_000;

pub(super) struct Workload {
    session: (SessionId, SessionEpoch),
    seq: u64,
    index: u64,
    bucket: BucketId,
    root: InodeId,
    dirs: Vec<InodeId>,
    stats: u64,
}

fn dir_name(number: u64) -> Name {
    format!("d{number}").into()
}

fn file_name(number: u64) -> Name {
    format!("file-{number:08}").into()
}

fn scatter(number: u64) -> u64 {
    crc32c(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()).into()
}

impl Workload {
    pub fn fill(state: &State, dirs: u64) -> Result<Self> {
        let session = (SessionId(0), SessionEpoch(0));
        let mut this = Self { session, seq: 0, index: 0, bucket: BucketId(0), root: InodeId(0), dirs: Vec::new(), stats: 0 };
        this.serve(state, Command::RaiseFormatLevel { level: FormatLevel::NEWEST.0 })?;
        let open = Command::OpenSession { client: "benchmark".into() };
        let Reply::Session { session, epoch } = this.apply(state, session, 0, open)? else { return Err("no session".into()) };
        this.session = (session, epoch);
        let create = Command::CreateBucket { name: "home".into(), shape: Shape::Tree, code: Code::new(1, 0), owner: OWNER, mode: 0o755 };
        let Reply::Bucket(bucket) = this.run(state, create)? else { return Err("no bucket".into()) };
        (this.bucket, this.root) = (bucket.id, bucket.root);
        for number in 0..dirs {
            let (dir, name, ino) = (this.root, dir_name(number), this.inodes(state, 1)?);
            this.run(state, Command::Create { dir, name, ino, kind: Kind::Dir, mode: 0o755, owner: OWNER, rdev: 0, target: Name::new() })?;
            this.dirs.push(ino);
            this.create(state, ino, (0..FILES_PER_DIR).map(file_name).collect())?;
        }
        Ok(this)
    }

    /// Replaces every file once. Each of two passes takes every other file of the directories in random order, which leaves holes in
    /// every page.
    pub fn churn(&mut self, state: &State) -> Result<()> {
        for pass in 0..2 {
            self.dirs.sort_by_key(|dir| scatter(dir.0 + pass));
            for dir in self.dirs.clone() {
                let names: Vec<Name> = (pass..FILES_PER_DIR).step_by(2).map(file_name).collect();
                self.delete(state, dir, &names)?;
                self.create(state, dir, names)?;
            }
        }
        Ok(())
    }

    /// Looks up both names in the paths of random files.
    pub fn stat(&mut self, state: &State, count: u64) -> Result<()> {
        let lookup = |dir, name: Name| -> Result<_> { Ok(state.view(|kv| read::lookup(kv, dir, &name))??.ok_or("a name is missing")?) };
        for _ in 0..count {
            self.stats += 1;
            let number = scatter(self.stats) % (self.dirs.len() as u64 * FILES_PER_DIR);
            let dir = lookup(self.root, dir_name(number / FILES_PER_DIR))?;
            assert_eq!(lookup(dir.ino, file_name(number % FILES_PER_DIR))?.attr.size, CONTENT.len() as u64);
        }
        Ok(())
    }

    fn create(&mut self, state: &State, dir: InodeId, names: Vec<Name>) -> Result<()> {
        let (count, len) = (names.len() as u32, CONTENT.len() as u32);
        let first = self.inodes(state, count)?;
        let Reply::Stripes(ids) = self.run(state, Command::GrantStripes { count: count + 1 })? else { return Err("no ids".into()) };
        let stripe = |n: u32| StripeId { counter: ids.first.counter + u64::from(n), ..ids.first };

        let mut changes = Vec::new();
        for (n, name) in (0_u32..).zip(names) {
            let ino = InodeId(first.0 + u64::from(n));
            changes.push(Change::Create { dir, name, ino, kind: Kind::File, mode: 0o644, owner: OWNER, rdev: 0, target: Name::new() });
            changes.push(Change::Publish(Publish {
                ino,
                number: 1,
                extents: vec![Extent { offset: 0, len, stripe: stripe(n), stripe_offset: 0 }],
                stripes: Vec::new(),
                inline: vec![Inline { stripe: stripe(n), data: Bytes::from_static(CONTENT) }],
                size: len.into(),
                mtime: NOW_NS,
                ctime: NOW_NS,
                clear_suid: false,
            }));
        }
        self.batch(state, changes)?;

        let from = Home::Staged { index: self.index };
        let members = (0..count).map(|n| PackMember { stripe: stripe(n), len, at: n * len, from }).collect();
        let (code, osds) = (Code::new(1, 0), [OsdId(0)].into_iter().collect());
        let pack = StripeMeta { id: stripe(count), codec: Codec::Replica, code, len: count * len, digest: u64::MAX, osds, missing: 0 };
        let packed = self.run(state, Command::Pack(Pack { bucket: self.bucket, stripe: Arc::new(pack), members }))?;
        assert_eq!(packed, Reply::Packed { moved: count });
        Ok(())
    }

    fn delete(&mut self, state: &State, dir: InodeId, names: &[Name]) -> Result<()> {
        let outcomes = self.batch(state, names.iter().map(|name| Change::Unlink { dir, name: name.clone() }).collect())?;
        let orphans: Vec<InodeId> =
            outcomes.iter().filter_map(|outcome| if let Outcome::Orphaned(ino) = outcome { Some(*ino) } else { None }).collect();
        assert_eq!(orphans.len(), names.len());
        for inos in orphans.chunks(REAP_ORPHANS_MAX) {
            self.serve(state, Command::ReapOrphans { inos: inos.to_vec(), chunks_max: REAP_CHUNKS_MAX })?;
        }
        let stripes = state.view(|kv| read::retired(kv, None, 16))??.iter().map(|stripe| stripe.id).collect();
        self.serve(state, Command::ForgetStripes { stripes }).map(drop)
    }

    fn inodes(&mut self, state: &State, count: u32) -> Result<InodeId> {
        let Reply::Inodes(ids) = self.run(state, Command::GrantInodes { count })? else { return Err("no ids".into()) };
        Ok(ids.first)
    }

    fn batch(&mut self, state: &State, changes: Vec<Change>) -> Result<Vec<Outcome>> {
        let steps = changes.into_iter().map(|change| Step { at: NOW_NS, change }).collect();
        let Reply::Batch(outcomes) = self.run(state, Command::Batch(steps))? else { return Err("no outcomes".into()) };
        Ok(outcomes)
    }

    fn run(&mut self, state: &State, command: Command) -> Result<Reply> {
        self.seq += 1;
        self.apply(state, self.session, self.seq, command)
    }

    fn serve(&mut self, state: &State, command: Command) -> Result<Reply> {
        self.apply(state, (SERVICE_SESSION, SERVICE_EPOCH), 0, command)
    }

    fn apply(&mut self, state: &State, (session, epoch): (SessionId, SessionEpoch), seq: u64, command: Command) -> Result<Reply> {
        self.index += 1;
        block_on(state.room())?;
        let command = encode_request(&Request { session, epoch, seq, acked: seq.saturating_sub(1), command, callers: None })?;
        let replies = state.apply(&[Entry { index: self.index, now_ns: NOW_NS, command }], sole_member_tail(NODE, self.index, NOW_NS))?;
        let reply = decode_reply(&replies[0])?;
        if let Reply::Error(error) = reply { Err(error.into()) } else { Ok(reply) }
    }
}
