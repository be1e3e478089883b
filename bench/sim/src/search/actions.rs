//! The table of everything that a step can do: the calls of mounts, S3 requests, operator commands and faults.
//!
//! A step may come in any state. It does nothing if its subject is missing, and an operator's command may be refused.
//! A fault does nothing if it would exceed what the guarantees cover.

mod appends;
mod backups;
pub mod buckets;
pub mod bulk;
mod compression;
pub mod disks;
mod events;
pub mod faults;
mod files;
mod flash;
pub mod lingering;
mod links;
mod moves;
mod objects;
mod offline;
pub mod owner_quotas;
mod owners;
mod parity;
mod pauses;
mod program;
pub mod races;
mod refills;
pub mod replicas;
mod settings;
mod shared;
mod shortage;
pub mod snapshots;
mod threads;
mod tokens;
pub mod upgrade;
pub mod versions;
mod walks;

use super::feature::Feature;
use super::plan::Values;
use super::properties;
use super::run::Run;
use crate::Broken;
use Draw::{Below, InTree, Kib, LargeKib, OneOf, Path, Percent, Place, Shared, Site};
use futures::future::LocalBoxFuture;

/// The number of ordinary paths. The first three are the shared files, and lifecycle rules cover the last three.
pub const PATHS: u64 = 9;

pub fn path(number: u64) -> String {
    format!("m/{}/{}", ["a", "b", "t"][(number % PATHS / 3) as usize], number % 3)
}

/// How the generator draws an argument.
#[derive(Clone, Copy)]
pub enum Draw {
    Place,
    Site,
    /// 1 for the tree that the mounts start on, and 0 for the flat bucket.
    InTree,
    Path,
    /// One of the files that the mounts keep open.
    Shared,
    /// The size of a file.
    Kib,
    /// A size that is copied by reference, or 0.
    LargeKib,
    Below(u64),
    OneOf(&'static [u64]),
    /// 1 with this probability, and otherwise 0.
    Percent(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A program or a command. The next step waits for it, but not for long.
    Call,
    /// The next step starts at once.
    Fault,
    /// The same, but it excuses nothing.
    Pause,
    /// No step starts until it has ended.
    Alone,
}

pub struct Action {
    pub name: &'static str,
    pub feature: Feature,
    pub weight: u64,
    pub mode: Mode,
    pub arguments: &'static [(&'static str, Draw)],
    pub run: for<'a> fn(&'a Run, &'a Values) -> LocalBoxFuture<'a, Result<(), Broken>>,
}

impl Action {
    pub fn may_stop_osds(&self) -> bool {
        matches!(self.feature, Feature::Degraded | Feature::Outages)
            || matches!(self.name, "change-disk" | "restart" | "restore-metadata" | "strike-in-call" | "linger")
    }

    /// These use a promise, so every plan with their feature ends with them.
    pub fn is_ending(&self) -> bool {
        matches!(self.name, "thin" | "undelete" | "inflict" | "restore-metadata" | "promote")
    }
}

pub fn named(name: &str) -> Option<&'static Action> {
    ACTIONS.iter().find(|action| action.name == name)
}

macro_rules! actions {
    ($($feature:ident $weight:literal $mode:ident $name:literal $run:path { $($argument:ident: $draw:expr),* })*) => {
        pub static ACTIONS: &[Action] = &[$(Action {
            name: $name,
            feature: Feature::$feature,
            weight: $weight,
            mode: Mode::$mode,
            arguments: &[$((stringify!($argument), $draw)),*],
            run: |run, values| Box::pin($run(run, values)),
        }),*];
    };
}

const MOUNT: Draw = Below(3);
/// 0 is any call, and the others count through `Point::ALL`.
const CALL: Draw = OneOf(&[0, 0, 0, 0, 1, 1, 1, 2, 2, 3, 4, 5, 6, 7]);
const SKIP: Draw = OneOf(&[0, 0, 0, 1, 1, 2, 4]);
const SECONDS: Draw = OneOf(&[0, 1, 4, 8, 20, 40]);

actions! {
    Files 14 Call "write" files::write { mount: MOUNT, path: Path, kib: Kib, sync: Percent(30), direct: Percent(25) }
    Files 2 Call "stream" files::stream { mount: MOUNT, path: Path, kib: Kib, gap: OneOf(&[30, 300, 1200]), direct: Percent(70) }
    Files 1 Call "log" files::log { mount: MOUNT, path: Path, count: OneOf(&[2, 4]) }
    Files 3 Call "commit" files::commit {
        mount: MOUNT, path: Path, count: OneOf(&[2, 5, 8]), kib: OneOf(&[4, 18, 24, 64, 70, 300]), direct: Percent(60)
    }
    Files 6 Call "update" files::update { mount: MOUNT, path: Path, count: OneOf(&[1, 3, 12]), sync: Percent(30) }
    Files 2 Call "scan" files::scan {
        mount: MOUNT, path: Path, kib: OneOf(&[70, 300]), count: OneOf(&[12, 24]), gap: OneOf(&[0, 600, 1500]), misses: OneOf(&[0, 1, 4])
    }
    Files 4 Call "save" files::save { mount: MOUNT, path: Path, kib: Kib, far: Percent(30) }
    Files 2 Call "write-unnamed" files::write_unnamed { mount: MOUNT, path: Path, kib: Kib, seconds: OneOf(&[0, 0, 1, 5]), link: Percent(60) }
    Files 1 Call "unlink-open" files::unlink_open { mount: MOUNT, path: Path, kib: Kib, seconds: OneOf(&[0, 5]) }
    Files 1 Call "open-removed" files::open_removed { mount: MOUNT, other: MOUNT, path: Path, kib: Kib }
    Files 2 Call "walk" walks::walk { mount: MOUNT, dir: Below(5), how: Below(4) }
    Bulk 1 Call "hand-over" walks::hand_over { mount: MOUNT, other: MOUNT, third: MOUNT, nested: Percent(50), how: Below(4), then: Below(4) }
    Files 7 Call "read" files::read { mount: MOUNT, path: Path }
    Files 2 Call "truncate" files::truncate { mount: MOUNT, path: Path, kib: Kib }
    Files 3 Call "unlink" files::unlink { mount: MOUNT, path: Path }
    Files 4 Call "rename" files::rename { mount: MOUNT, path: Path, to: Path, link: Percent(25) }
    Files 2 Call "sync" files::sync { mount: MOUNT, names: Percent(50) }
    Files 1 Call "misc" files::misc { mount: MOUNT }
    Files 1 Call "remount" files::remount { mount: MOUNT, place: Place }
    Files 2 Alone "idle" files::idle { seconds: OneOf(&[1, 3, 7, 25]) }
    Files 1 Alone "settle" properties::settle_step { thorough: Percent(30) }
    Files 0 Call "intrude" files::intrude { mount: MOUNT, path: Path, how: OneOf(&[0, 1, 2, 2]), forget: Percent(30) }
    Files 0 Call "move-in" moves::move_in {
        mount: MOUNT, dir: Below(2), count: OneOf(&[3, 8]), kib: OneOf(&[1, 20, 70, 70, 300]), gap: OneOf(&[0, 30, 100]), early: Percent(40)
    }
    Files 0 Call "meddle" moves::meddle { mount: MOUNT, dir: Below(2), how: OneOf(&[0, 0, 0, 1, 2, 3]) }
    Files 0 Call "share-folder" links::share { mount: MOUNT, private: Percent(40), delete: Percent(50), remake: Percent(60) }
    Files 0 Alone "check" properties::check {}
    Files 0 Pause "hold" pauses::hold { mount: MOUNT, call: CALL, skip: SKIP, after: Percent(60), steps: OneOf(&[1, 2, 3]), ms: OneOf(&[30, 200, 200, 1200]) }
    Races 5 Call "race" races::race { contend: Percent(30), calls: OneOf(&[8, 20]) }
    Races 8 Call "threads" threads::run {
        mount: MOUNT, mounts: OneOf(&[1, 1, 2, 3]), count: OneOf(&[2, 3, 8]), blocks: OneOf(&[1, 4]), cells: OneOf(&[1, 8, 8, 40]),
        calls: OneOf(&[10, 30]), direct: OneOf(&[0, 50, 100]), reopens: OneOf(&[0, 10, 40]), gap: OneOf(&[0, 3, 3, 100])
    }
    Races 5 Call "appends" appends::run {
        mount: MOUNT, mounts: OneOf(&[1, 2, 2, 3]), count: OneOf(&[2, 3, 6]), cells: OneOf(&[1, 3, 8, 40]),
        calls: OneOf(&[10, 30]), direct: OneOf(&[0, 50, 100]), reopens: OneOf(&[0, 10, 40]), gap: OneOf(&[0, 3, 100, 1500])
    }
    SharedWrites 10 Call "share" shared::share { file: Shared, mounts: OneOf(&[3, 5, 6, 7, 7]), calls: OneOf(&[2, 6, 30]), ends: Percent(50) }
    SharedWrites 8 Call "use" shared::use_once { mount: MOUNT, file: Shared, call: Below(shared::CALLS) }
    Locks 12 Call "lock" shared::lock { mount: MOUNT, file: Shared, path: Path, keep: Percent(15), earlier_ms: OneOf(&[0, 0, 1, 1100]) }
    Mappings 12 Call "store" shared::store { mount: MOUNT, file: Shared, cell: Below(16), path: Path }
    Copies 5 Call "copy" files::copy { mount: MOUNT, path: Path, to: Path, count: OneOf(&[1, 1, 9]), whole: Percent(70), kib: LargeKib }
    Copies 2 Call "punch" files::punch { mount: MOUNT, path: Path, clusters: OneOf(&[0, 1, 4]) }
    Bulk 4 Call "make-many" bulk::make { mount: MOUNT, set: Below(2), count: OneOf(&[30, 60, 150]), kib: OneOf(&[2, 8, 20, 80, 400, 400, 400]), sync: Percent(50) }
    Bulk 3 Call "thin" bulk::thin { mount: MOUNT, set: Below(3), percent: OneOf(&[8, 50, 90, 100]), how: Below(3) }
    Full 4 Call "fill" bulk::fill { mount: MOUNT, percent: OneOf(&[74, 90, 100, 100]) }
    Full 0 Alone "fill-short" bulk::fill_short { mount: MOUNT }
    Files 3 Call "write-sparse" bulk::write_sparse { mount: MOUNT, mib: OneOf(&[12, 100, 100, 4096]) }
    Files 3 Call "free" bulk::free { mount: MOUNT }
    Objects 10 Call "put" objects::put { place: Place, path: Path, kib: Kib, parts: Percent(20) }
    Objects 4 Call "get" objects::get { place: Place, path: Path }
    Objects 3 Call "download" objects::download { place: Place, path: Path, seconds: OneOf(&[1, 3, 8]) }
    Objects 2 Call "delete" objects::delete { place: Place, path: Path }
    Objects 3 Call "copy-object" objects::copy { place: Place, path: Path, into: Place, to: Path }
    Objects 1 Call "tag" objects::tag { place: Place, path: Path }
    Versions 3 Call "versioning" objects::versioning { tree: InTree, site: Site, how: OneOf(&[0, 0, 1, 1, 2]) }
    Versions 5 Call "put-version" objects::put_version { tree: InTree, site: Site, path: Path, kib: Kib }
    Versions 6 Call "change-version" objects::change_version { tree: InTree, site: Site, how: OneOf(&[0, 2, 3, 4]), locked: Percent(60) }
    Versions 6 Call "note-versions" objects::note_versions { site: Site, seconds: OneOf(&[0, 3]) }
    Versions 1 Call "purge" versions::purge { place: Place, part: Percent(50) }
    Versions 3 Call "undo" owners::undo { mount: MOUNT, remake: Percent(50), overwrite: Percent(50) }
    Versions 0 Call "copy-version" owners::copy_version { mount: MOUNT, pieces: OneOf(&[1, 3, 20, 80]) }
    Versions 0 Alone "undelete" versions::undelete { restart: Percent(30) }
    Lifecycle 3 Call "expire" objects::expire { place: Place, days: OneOf(&[1, 1, 3, 30]) }
    Snapshots 5 Call "snapshot" snapshots::create { place: Place, name: Below(3) }
    Snapshots 2 Call "delete-snapshot" snapshots::delete { place: Place, name: Below(3) }
    Snapshots 3 Call "restore" snapshots::restore { place: Place, name: Below(3), part: Percent(25) }
    Snapshots 1 Call "schedule" snapshots::schedule { place: Place, seconds: OneOf(&[0, 10]) }
    Clones 4 Call "clone" buckets::clone { place: Place, first: Below(2), count: OneOf(&[1, 1, 6]), snapshot: Below(6), tree: Percent(50) }
    Clones 2 Call "delete-bucket" buckets::delete { place: OneOf(&[1, 3, 3, 4]) }
    Clones 1 Call "rename-bucket" buckets::rename { place: Place }
    Backups 4 Call "backup" backups::back_up { gives_way: Percent(50) }
    Backups 1 Call "release" backups::release {}
    Backups 0 Alone "restore-metadata" backups::restore { host: Below(3), lose: Percent(40), confirm: Percent(50) }
    Repacking 5 Call "repack" settings::repack { site: Site, how: OneOf(&[0, 0, 0, 0, 1, 2]) }
    Flash 0 Call "fast-class" flash::set { place: Place, off: Percent(30), class: Percent(60) }
    Flash 0 Call "flood-flash" flash::flood { mount: MOUNT, count: OneOf(&[450, 800]) }
    Events 4 Call "follow" events::follow { place: Place, webhook: Percent(50) }
    Events 1 Call "neglect-events" events::neglect { place: Place, how: Below(4) }
    Quotas 3 Call "quota" settings::quota { place: Place, directory: Percent(50), kib: OneOf(&[0, 300, 4000, 100_000]) }
    Quotas 2 Call "exceed-quota" owners::exceed_quota { mount: MOUNT, pieces: OneOf(&[1, 3, 20]) }
    Quotas 3 Call "owner-quota" owner_quotas::set { place: Place, again: Percent(50), owner: Below(4), kib: OneOf(&[0, 0, 0, 300, 4000, 100_000]) }
    Quotas 4 Call "change-owners" owner_quotas::change_owners { mount: MOUNT, pieces: OneOf(&[1, 3, 20]) }
    Quotas 3 Call "refill-quota" refills::quota { mount: MOUNT, account: Below(3), kib: OneOf(&[16, 80, 3000]) }
    Full 1 Alone "refill-space" refills::space { mount: MOUNT, percent: OneOf(&[60, 100]) }
    Compression 0 Call "compress" compression::set { site: Site, off: Percent(60) }
    Codes 2 Call "code" settings::code { place: Place }
    Replicas 4 Call "replicate" replicas::replicate { place: Place, slow: Percent(20) }
    Replicas 4 Call "sync-replica" replicas::sync { place: Place, how: OneOf(&[0, 0, 0, 0, 0, 1, 2, 3]) }
    Replicas 1 Call "promote" replicas::promote { place: Place, earlier: Percent(20), force: Percent(20) }
    Replicas 1 Call "demote" replicas::demote { place: Place, slow: Percent(50), force: Percent(20) }
    Replicas 2 Call "switch" replicas::switch { place: Place, count: OneOf(&[4, 10]) }
    Operating 3 Call "change-disk" disks::change { disk: Below(12), how: Below(5) }
    Operating 1 Call "scrub" disks::scrub { site: Site, deep: Percent(60) }
    Operating 2 Call "configure" settings::configure { place: Place, what: Below(settings::KINDS) }
    Operating 0 Call "set-token" tokens::set_buckets { place: Below(3) }
    Operating 0 Call "upgrade" upgrade::raise { host: Below(4) }
    Operating 1 Call "restart" faults::restart { site: Site, host: Below(4) }
    Degraded 5 Fault "hurt-disk" disks::hurt { site: Site, disk: Below(12), how: Below(disks::HURTS) }
    Degraded 3 Fault "offline" offline::one { disk: Below(12), seconds: SECONDS, delay: OneOf(&[2, 3600, 3600]) }
    Degraded 2 Fault "fill-filesystem" shortage::fill_filesystems { disk: Below(12), all: Percent(60), seconds: OneOf(&[1, 4, 20, 40]) }
    Degraded 2 Fault "refuse-stripes" shortage::refuse_stripes { mount: MOUNT, all: Percent(60), ms: OneOf(&[0, 10, 50, 300]), seconds: OneOf(&[1, 4, 15]) }
    Degraded 1 Alone "offline-all" offline::all { disk: Below(12) }
    Degraded 1 Fault "wipe" disks::wipe { host: Below(4), how: Below(3) }
    Degraded 2 Alone "inspect" properties::truthful::inspect {}
    Degraded 0 Alone "inflict" properties::inflict { hosts: Percent(50), idle: Percent(50) }
    Outages 5 Fault "power-cut" faults::power_cut { site: Site, host: Below(8), steps: OneOf(&[0, 3, 20, 150]), seconds: SECONDS, kill: Percent(25) }
    Outages 1 Fault "blackout" faults::blackout { seconds: Below(4) }
    Outages 2 Fault "partition" faults::partition { host: Below(8), how: Below(3), seconds: SECONDS }
    Outages 2 Fault "lossy" faults::lossy { seconds: OneOf(&[4, 20]) }
    Outages 3 Fault "spoil-parity" parity::spoil { host: Below(4), how: Below(parity::KINDS), ms: OneOf(&[20, 900, 3000]), seconds: OneOf(&[0, 1, 4, 20]) }
    Outages 1 Fault "hold-drops" disks::hold_drops { disk: Below(12) }
    LostMounts 5 Fault "crash" faults::crash { mounts: OneOf(&[1, 2, 4, 1, 2, 4, 3, 5, 6, 7]) }
    LostMounts 3 Fault "isolate" faults::isolate { mount: MOUNT, seconds: OneOf(&[4, 20, 30]), evict: Percent(40) }
    LostMounts 3 Alone "linger" lingering::linger {
        mount: MOUNT, kib: OneOf(&[1, 40, 300]), direct: Percent(50), seconds: OneOf(&[0, 5, 60]), meanwhile: Below(lingering::KINDS),
        disk: Below(12), walk: Below(5), sync: Percent(40)
    }
    LostMounts 2 Fault "stall-kernel" faults::stall_kernel { mount: MOUNT, seconds: OneOf(&[1, 4, 20, 40]), evict: Percent(50) }
    LostMounts 0 Fault "strike-in-call" pauses::strike { mount: MOUNT, call: CALL, skip: SKIP, after: Percent(60), ms: OneOf(&[0, 0, 30]), how: OneOf(&[0, 0, 0, 1, 1, 1, 1, 2]) }
    LostMounts 2 Alone "hinder" properties::contained::hinder {
        how: Below(3), idle: OneOf(&[0, 0, 5]), contend: Percent(40), then: Below(4), ms: OneOf(&[0, 300, 6000]), waiter: Percent(50),
        delete: Percent(50)
    }
    LostMounts 1 Fault "evict" faults::evict { mount: MOUNT, now: Percent(50) }
}
