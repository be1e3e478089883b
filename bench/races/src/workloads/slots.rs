//! Each slot of one file has one writer, which stores numbered versions. No read may be older than the last write that had returned.

use super::{WRITING_MOUNTS, Workload};
use crate::plan::Plan;
use crate::require;
use crate::run::{Result, Run, Worker, open};
use crate::sys::{self, Aio, Mapping};
use holdfast_objstore_base::buf::AlignedBuf;
use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::sync::Mutex;

pub const WORKLOAD: Workload = Workload {
    name: "slots",
    weight: 10,
    calls: &[
        "w-plain",
        "w-reopen",
        "w-aio",
        "w-direct",
        "w-direct-aio",
        "w-map",
        "w-msync",
        "w-punch",
        "w-copy",
        "r-read-only",
        "r-read-write",
        "r-reopen",
        "r-direct",
        "r-map",
        "r-sendfile",
        "r-s3",
        "n-fsync",
        "n-truncate",
        "n-grow",
        "n-chmod",
        "n-stat",
        "n-drop",
        "n-map-direct",
    ],
    settings: &[&["whole-pages", "one-page", "across-pages", "large"], WRITING_MOUNTS],
    is_valid,
    run,
};

const SLOTS: usize = 4;
const FILE: &str = "slots";

fn is_valid(plan: &Plan) -> bool {
    let is_aligned = plan.has_any(&["whole-pages", "large"]);
    let has_other_values = plan.has_any(&["w-plain", "w-reopen", "w-aio", "w-direct", "w-direct-aio", "w-map", "w-msync", "w-copy"]);
    has_other_values && (is_aligned || !plan.has_any(&["w-direct", "w-direct-aio", "r-direct"]))
}

/// The versions of one slot. Every byte of a version has the same value.
struct History {
    /// The value of each version that has begun, and the call that wrote it.
    versions: Vec<(u8, &'static str)>,
    returned: usize,
}

struct Slots {
    len: usize,
    histories: [Mutex<History>; SLOTS],
}

impl Slots {
    fn history<T>(&self, slot: usize, work: impl FnOnce(&mut History) -> T) -> T {
        work(&mut self.histories[slot].lock().expect("no thread panics"))
    }
}

/// One thread's ways to the file. Each is opened at its first use, because an open descriptor changes how the others work.
struct Routes<'a> {
    run: &'a Run,
    slots: &'a Slots,
    mount: usize,
    files: BTreeMap<i32, File>,
    mapping: Option<Mapping>,
    aio: Aio,
    buffer: AlignedBuf,
}

impl<'a> Routes<'a> {
    fn new(run: &'a Run, slots: &'a Slots, mount: usize) -> Result<Self> {
        Ok(Self { run, slots, mount, files: BTreeMap::new(), mapping: None, aio: Aio::new()?, buffer: AlignedBuf::zeroed(slots.len) })
    }

    fn reopen(&self, flags: i32) -> Result<File> {
        Ok(open(&self.run.path(self.mount, FILE), flags)?)
    }

    /// Opens what `call` needs, and returns the key of its descriptor in `files`.
    fn prepare(&mut self, call: &str) -> Result<i32> {
        let maps_for_writing = self.run.plan.has_any(&["w-map", "w-msync"]);
        let flags = match call {
            "w-direct" | "w-direct-aio" | "r-direct" | "n-map-direct" => libc::O_RDWR | libc::O_DIRECT,
            "r-read-only" | "r-reopen" | "r-sendfile" | "r-s3" | "n-stat" | "n-drop" | "" => libc::O_RDONLY,
            "r-map" if !maps_for_writing => libc::O_RDONLY,
            _ => libc::O_RDWR,
        };
        if !self.files.contains_key(&flags) {
            self.files.insert(flags, self.reopen(flags)?);
        }
        if matches!(call, "w-map" | "w-msync" | "r-map") && self.mapping.is_none() {
            self.mapping = Some(Mapping::of(&self.files[&flags], SLOTS * self.slots.len, maps_for_writing)?);
        }
        Ok(flags)
    }

    fn write(&mut self, slot: usize, call: &'static str) -> Result {
        let flags = self.prepare(call)?;
        let value = self.slots.history(slot, |history| {
            let value = if call == "w-punch" { 0 } else { 1 + (history.versions.len() % 255) as u8 };
            history.versions.push((value, call));
            value
        });

        self.buffer.fill(value);
        let file = &self.files[&flags];
        let data = &self.buffer[..];
        let offset = slot * data.len();

        match (call, &self.mapping) {
            ("w-map", Some(mapping)) => mapping.store(offset, data),
            ("w-msync", Some(mapping)) => {
                mapping.store(offset, data);
                mapping.sync()?;
            }
            ("w-aio" | "w-direct-aio", _) => self.aio.write(file, data, offset)?,
            ("w-reopen", _) => self.reopen(libc::O_WRONLY)?.write_all_at(data, offset as u64)?,
            ("w-punch", _) => {
                sys::punch(file, offset, data.len())?;
                // Zeroing a hole takes another route, without a commit.
                if slot.is_multiple_of(2) && sys::can_zero() {
                    sys::zero(file, offset, data.len())?;
                }
            }
            ("w-copy", _) => {
                let source = open(&self.run.path(self.mount, &format!("source{slot}")), libc::O_RDWR | libc::O_CREAT)?;
                source.write_all_at(data, 0)?;
                sys::copy_range(&source, file, offset, data.len())?;
            }
            _ => sys::whole(file.write_at(data, offset as u64)?, data.len())?,
        }

        self.slots.history(slot, |history| history.returned += 1);
        self.run.count_change();
        Ok(())
    }

    fn check(&mut self, slot: usize, call: &str) -> Result {
        let flags = self.prepare(call)?;
        let oldest = self.slots.history(slot, |history| history.returned);

        let reopened = if call == "r-reopen" { Some(self.reopen(libc::O_RDONLY)?) } else { None };
        let file = reopened.as_ref().unwrap_or(&self.files[&flags]);
        let data = &mut self.buffer[..];
        let offset = slot * data.len();
        let len = match (call, &self.mapping) {
            ("r-map", Some(mapping)) => mapping.load(offset, data)?,
            ("r-sendfile", _) => sys::read_sent(file, offset, data)?,
            ("r-s3", _) => {
                let Some(body) = self.run.s3()?.get(FILE, offset, data.len())? else { return Ok(()) };
                data.copy_from_slice(&body);
                body.len()
            }
            _ => file.read_at(data, offset as u64)?,
        };

        let mount = self.mount % self.run.dirs.len();
        require!(len == data.len(), "{call} on mount {mount} got {len} of {} bytes", data.len());

        let allowed = self.slots.history(slot, |history| history.versions[oldest..].to_vec());
        let is_allowed = |byte: &u8| allowed.iter().any(|(value, _)| value == byte);
        // The comparison with itself is fast in an unoptimised build too.
        let distinct = if data[1..] == data[..len - 1] { &data[..1] } else { data };
        if let Some(at) = distinct.iter().position(|byte| !is_allowed(byte)) {
            let before = self.slots.history(slot, |history| history.versions[oldest.saturating_sub(2)..oldest].to_vec());
            let found = distinct[at];
            require!(false, "{call} on mount {mount}: byte {at} of slot {slot} is {found}; allowed are {allowed:?}, after {before:?}");
        }

        self.run.count_check();
        Ok(())
    }

    fn disturb(&mut self, call: &str, beyond: u64) -> Result {
        let flags = self.prepare(call)?;
        let file = &self.files[&flags];
        let offset = (SLOTS * self.slots.len) as u64 + beyond;
        match call {
            "n-fsync" => file.sync_data()?,
            "n-truncate" => file.set_len(offset)?,
            "n-grow" => file.write_all_at(&[1; 5000], offset)?,
            "n-chmod" => file.set_permissions(Permissions::from_mode(0o644))?,
            "n-stat" => _ = file.metadata()?,
            "n-drop" => sys::drop_pages(file),
            "n-map-direct" => drop(Mapping::of(file, 1, false)?),
            _ => {}
        }
        Ok(())
    }
}

fn run(run: &Run) -> Result {
    let lens = [("one-page", 1000), ("across-pages", 5000), ("large", 256 << 10)];
    let len = lens.into_iter().find(|(word, _)| run.plan.has(word)).map_or(8192, |(_, len)| len);
    let slots = Slots { len, histories: std::array::from_fn(|_| Mutex::new(History { versions: vec![(0, "create")], returned: 0 })) };
    std::fs::write(run.path(0, FILE), vec![0; SLOTS * len])?;

    let write = |worker: &mut Worker<'_>| {
        let mut routes = Routes::new(run, &slots, worker.writing_mount())?;
        while worker.continues_after(1000) {
            routes.write(worker.number, worker.call("w-"))?;
            routes.check(worker.number, worker.call("r-"))?;
        }
        Ok(())
    };

    let read = |worker: &mut Worker<'_>| {
        let mut routes = Routes::new(run, &slots, worker.number)?;
        while worker.continues_after(400) {
            routes.check(worker.rng.below(SLOTS as u64) as usize, worker.call("r-"))?;
            if worker.rng.below(10) == 0 {
                routes.disturb(worker.call("n-"), worker.rng.below(20_000))?;
            }
        }
        Ok(())
    };

    run.in_parallel(&[(SLOTS, &write), (4, &read)]);

    // The cached bytes and the stored ones must both be the last version.
    for mount in 0..run.dirs.len() {
        let mut routes = Routes::new(run, &slots, mount)?;
        for _ in 0..2 {
            (0..SLOTS).try_for_each(|slot| routes.check(slot, "r-read-only"))?;
            routes.disturb("n-drop", 0)?;
        }
    }
    Ok(())
}
