//! A tree with versions that several users share. It checks no rights: a test acts as any user by giving a file that owner.

use crate::service::tests::rig::{Client, clock, config, n};
use crate::{Config, HistoryQuery, Service};
use holdfast_meta_core::{finished, read};
use holdfast_objstore_base::clock::{Clock, ManualClock};
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{BucketId, Code, InodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub const ROOT: u32 = 0;
pub const ALICE: u32 = 7001;
pub const BOB: u32 = 7002;
pub const CAROL: u32 = 7003;
/// Alice and Bob.
pub const TEAM: u32 = 7100;
/// Bob and Carol.
pub const GUESTS: u32 = 7101;

pub fn groups_of(uid: u32) -> Vec<u32> {
    match uid {
        ALICE => vec![ALICE, TEAM],
        BOB => vec![BOB, TEAM, GUESTS],
        CAROL => vec![CAROL, GUESTS],
        _ => vec![uid],
    }
}

/// The owner, the group and the mode.
pub type Rights = (u32, u32, u32);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub ino: InodeId,
    pub kind: Kind,
    pub rights: Rights,
    pub acl: Option<Acl>,
    /// The size of a file or a link. No two writes give the same.
    pub contents: u64,
}

pub type Tree = BTreeMap<String, Node>;

pub struct Team {
    pub service: Arc<Service>,
    pub bucket: BucketId,
    pub root: InodeId,
    client: Client,
    clock: ManualClock,
    last_size: AtomicU64,
}

pub fn text(name: &[u8]) -> String {
    String::from_utf8(name.to_vec()).unwrap()
}

pub fn is_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub fn how(target: RestoreTarget, overwrites: bool) -> VersionRestore {
    VersionRestore { target, overwrites, is_dry_run: false }
}

impl Team {
    pub async fn new() -> Self {
        Self::at(FormatLevel::NEWEST).await
    }

    /// Its history has the rows that release 0.6.0 stored.
    pub async fn before_migration() -> Self {
        Self::at(FormatLevel::V7).await
    }

    async fn at(level: FormatLevel) -> Self {
        let clock = clock();
        let service = Service::in_memory_with(Config { level: CurrentLevel::new(level), ..config() }, Arc::new(clock.clone()));
        let client = Client::gateway(&service).await;
        let owner = Owner { uid: ROOT, gid: ROOT };
        let create = Command::CreateBucket { name: n("home"), shape: Shape::Tree, code: Code::new(1, 0), owner, mode: 0o777 };
        let Ok(Reply::Bucket(bucket)) = client.meta.submit(create).await else { panic!("no bucket") };

        let team = Self { service, bucket: bucket.id, root: bucket.root, client, clock, last_size: AtomicU64::new(0) };
        team.run(Command::Protect { bucket: bucket.id, change: ProtectionChange::EnableVersioning }).await;
        team.rest().await;
        team
    }

    pub fn now(&self) -> TimeNs {
        self.clock.wall_ns() as TimeNs
    }

    pub fn wait(&self, seconds: u64) {
        self.clock.advance(seconds * 1_000_000_000);
    }

    async fn run(&self, command: Command) {
        self.clock.advance(1_000_000);
        let reply = self.client.meta.submit(command.clone()).await;
        assert!(reply.is_ok(), "{command:?}: {reply:?}");
    }

    /// Lets every file finish and every walk end. Returns a time in the pause, which separates two deletions.
    pub async fn rest(&self) -> TimeNs {
        let core = &self.service.core;
        self.wait(3);
        for (ino, _) in self.service.read(|kv| finished::unfinished(kv, InodeId(0), usize::MAX)).unwrap() {
            let number = core.view(|kv| read::getattr(kv, ino)).map_or(0, |attr| attr.number);
            core.change_history(HistoryChange::Finish(vec![(ino, number)])).await.unwrap();
        }
        while let Some(from) = self.service.read(|kv| finished::next_walk(kv, b"")).unwrap() {
            core.change_history(HistoryChange::Walk { from }).await.unwrap();
        }

        self.wait(1);
        let moment = self.now();
        self.wait(1);
        moment
    }

    fn attr(&self, path: &str) -> Attr {
        let (dir, name) = self.place(path);
        self.service.core.view(|kv| read::lookup(kv, dir, &name)).unwrap().expect(path).attr
    }

    fn place(&self, path: &str) -> (InodeId, Name) {
        match path.rsplit_once('/') {
            Some((parent, name)) => (self.attr(parent).ino, name.to_owned().into()),
            None => (self.root, path.to_owned().into()),
        }
    }

    fn next_size(&self) -> u64 {
        self.last_size.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub async fn make(&self, path: &str, kind: Kind, rights: Rights) {
        let (dir, name) = self.place(path);
        let ino = self.client.ids.inode().await.unwrap();
        let target = if kind == Kind::Symlink { "x".repeat(self.next_size() as usize).into() } else { Name::new() };
        let owner = Owner { uid: rights.0, gid: rights.1 };
        self.run(Command::Create { dir, name, ino, kind, mode: rights.2, owner, rdev: 0, target }).await;

        // A parent with the set-group-ID bit has changed them.
        if kind != Kind::Symlink {
            self.set_rights(path, rights).await;
        }
        if kind == Kind::File {
            self.append(path).await;
        }
    }

    pub async fn dir(&self, path: &str, rights: Rights) {
        self.make(path, Kind::Dir, rights).await;
    }

    pub async fn file(&self, path: &str, rights: Rights) {
        self.make(path, Kind::File, rights).await;
    }

    pub async fn set_rights(&self, path: &str, (uid, gid, mode): Rights) {
        let change = AttrChange { uid: Some(uid), gid: Some(gid), mode: Some(mode), ..Default::default() };
        self.run(Command::SetAttr { ino: self.attr(path).ino, change }).await;
    }

    /// Gives the entry an ACL with one named user or group, and a mask that allows everything.
    pub async fn grant(&self, path: &str, who: Grantee, rights: u32) {
        let Attr { ino, mode, .. } = self.attr(path);
        let named = match who {
            Grantee::User(uid) => (2, rights, uid),
            Grantee::Group(gid) => (8, rights, gid),
        };
        let mut entries = [(1_u16, mode >> 6, u32::MAX), (4, mode >> 3, u32::MAX), (16, 7, u32::MAX), (32, mode, u32::MAX), named];
        entries.sort_unstable();

        let mut value = 2_u32.to_le_bytes().to_vec();
        for (tag, rights, id) in entries {
            value.extend([&tag.to_le_bytes()[..], &(rights as u16 & 7).to_le_bytes(), &id.to_le_bytes()].concat());
        }
        self.run(Command::SetXattr(SetXattr::new(ino, XATTR_ACCESS_ACL, Some(value.into())))).await;
    }

    pub async fn append(&self, path: &str) {
        let Attr { ino, number, .. } = self.attr(path);
        let time = self.now() + 1;
        let publish = Publish {
            ino,
            number: number + 1,
            extents: vec![],
            stripes: vec![],
            inline: vec![],
            size: self.next_size(),
            mtime: time,
            ctime: time,
            clear_suid: false,
        };
        self.run(Command::Publish(publish)).await;
    }

    pub async fn rename(&self, from: &str, to: &str) {
        let (from_dir, from) = self.place(from);
        let (to_dir, to) = self.place(to);
        self.run(Command::Rename { from_dir, from, to_dir, to, mode: RenameMode::Replace }).await;
    }

    pub async fn link(&self, from: &str, to: &str) {
        let (dir, name) = self.place(to);
        self.run(Command::Link { dir, name, ino: self.attr(from).ino }).await;
    }

    /// `sed -i`.
    pub async fn replace(&self, path: &str, rights: Rights) {
        let temporary = format!("{path}.new");
        self.file(&temporary, rights).await;
        self.rename(&temporary, path).await;
    }

    /// `rm -r`. It takes a database before its log.
    pub async fn remove(&self, top: &str) {
        let tree = self.tree();
        let below = || tree.iter().filter(|(path, _)| is_below(path, top));
        for (path, _) in below().filter(|(_, node)| node.kind != Kind::Dir) {
            let (dir, name) = self.place(path);
            self.run(Command::Unlink { dir, name }).await;
        }
        for (path, _) in below().filter(|(_, node)| node.kind == Kind::Dir).rev() {
            let (dir, name) = self.place(path);
            self.run(Command::Rmdir { dir, name }).await;
        }
    }

    pub async fn snapshot(&self, name: &str) {
        self.service.create_snapshot(&n("home"), name.to_owned().into()).await.unwrap();
    }

    pub async fn restore_snapshot(&self, name: &str) {
        self.service.restore_snapshot(&n("home"), name.as_bytes(), &Name::new()).await.unwrap().outcome.unwrap();
    }

    pub fn tree(&self) -> Tree {
        let core = &self.service.core;
        let mut tree = Tree::new();
        let mut directories = vec![(String::new(), self.root)];
        while let Some((prefix, dir)) = directories.pop() {
            for (entry, attr) in core.view(|kv| read::readdir(kv, dir, 0, usize::MAX)).unwrap() {
                let path = prefix.clone() + &text(&entry.name);
                if attr.kind == Kind::Dir {
                    directories.push((format!("{path}/"), attr.ino));
                }
                let acl = core.view(|kv| read::xattrs(kv, attr.ino)).unwrap().get(XATTR_ACCESS_ACL).and_then(|value| Acl::parse(value));
                let contents = if attr.kind == Kind::Dir { 0 } else { attr.size };
                tree.insert(path, Node { ino: attr.ino, kind: attr.kind, rights: (attr.uid, attr.gid, attr.mode & 0o7777), acl, contents });
            }
        }
        tree
    }

    pub fn names(&self) -> Vec<String> {
        self.tree().into_keys().collect()
    }

    pub fn query(&self, uid: u32, path: &str, restore: Option<VersionRestore>) -> UserQuery {
        let user = User { uid, groups: groups_of(uid), has_all_groups: true, is_root: uid == ROOT, top: self.root };
        let request = UserRequest { path: path.to_owned().into(), restore };
        UserQuery { bucket: self.bucket, user, request, cursor: HistoryCursor::default() }
    }

    /// Root is an administrator. Without `restore`, it lists.
    pub async fn versions(&self, uid: u32, path: &str, restore: Option<VersionRestore>) -> Vec<HistoryEntry> {
        self.clock.advance(1_000_000);
        let mut entries = Vec::new();
        let mut next = Some(HistoryCursor::default());
        while let Some(cursor) = next {
            let query = HistoryQuery { bucket: self.bucket, path: path.as_bytes(), cursor: cursor.clone(), user: None };
            let page = match (uid, restore) {
                (ROOT, Some(how)) => self.service.restore_history(&query, how).await,
                (ROOT, None) => self.service.list_history(&query).await,
                _ => self.client.meta.history(UserQuery { cursor, ..self.query(uid, path, restore) }).await,
            };
            let (page, rest) = page.unwrap();
            entries.extend(page);
            next = rest;
        }
        entries
    }

    /// `open` with `O_TMPFILE`.
    pub async fn unnamed(&self, uid: u32) -> InodeId {
        let ino = self.client.ids.inode().await.unwrap();
        self.run(Command::CreateUnnamed { dir: self.root, ino, mode: 0o600, owner: Owner { uid, gid: uid } }).await;
        ino
    }

    /// Returns the size of the copy.
    pub async fn copy(&self, uid: u32, path: &str, version: VersionId, into: InodeId) -> MetaResult<u64> {
        self.client.meta.history(self.query(uid, path, Some(how(RestoreTarget::Copy { version, into }, false)))).await?;
        Ok(self.service.core.view(|kv| read::getattr(kv, into))?.size)
    }

    /// One line for each entry, such as `Skipped team/file`.
    pub async fn restore(&self, uid: u32, path: &str, how: VersionRestore) -> Vec<String> {
        let entries = self.versions(uid, path, Some(how)).await;
        self.check();
        entries.iter().map(|entry| format!("{:?} {}", entry.fate.unwrap(), text(&entry.path))).collect()
    }

    pub fn check(&self) {
        assert_eq!(self.service.check(), Ok(Vec::new()));
    }
}
