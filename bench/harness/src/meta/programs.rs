//! The system calls of everyday programs. Each function is one turn of a job, and checks what it reads.

use crate::process::Stop;
use crate::recorder::Recorder;
use crate::tree::Tree;
use anyhow::{Context, ensure};
use holdfast_objstore_base::rng::Rng;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The directory for a job's new files, and the large file. Both are beside the tree.
pub const NEW: &str = "new";
pub const LARGE: &str = "large";

const CONTENTS: &[u8] = &[b'x'; 30_000];
const PAGE_BYTES: u64 = 4096;
const BLOCK_BYTES: u64 = 64 << 10;
const COLUMNS: u64 = 8;
/// Each name is replaced this often.
const REPLACEMENTS: u64 = 10;
/// Each page is read again this often, on average.
const REREADS: u64 = 25;

pub struct Turn<'a> {
    /// Holds [`NEW`], and the tree or the large file if the job needs it.
    pub dir: &'a Path,
    /// The value of `--files`. All sizes but the tree's are proportional to it.
    pub scale: u64,
    pub tree: Option<&'a Tree>,
    pub round: u32,
    pub stop: &'a Stop,
    pub recorder: Recorder,
    /// Set if the filesystem needed another method.
    pub fallback: Option<&'static str>,
}

impl<'a> Turn<'a> {
    fn time(&mut self, path: &Path, operation: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.stop.check()?;
        self.recorder.time(|| operation().with_context(|| path.display().to_string()))
    }

    fn new_files(&self) -> u64 {
        self.scale.div_ceil(10)
    }

    fn tree(&self) -> anyhow::Result<&'a Tree> {
        self.tree.context("no tree was generated")
    }

    /// Visits the files in the order of the listings. `enter` gets each directory before its entries.
    fn walk(
        &mut self,
        dir: &Path,
        enter: &impl Fn(&Path) -> io::Result<()>,
        visit: &mut impl FnMut(&Path) -> io::Result<()>,
    ) -> anyhow::Result<()> {
        enter(dir).with_context(|| dir.display().to_string())?;
        for entry in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
            let path = entry.path();
            if entry.file_type()?.is_dir() {
                self.walk(&path, enter, visit)?;
            } else {
                self.time(&path, || Ok(visit(&path)?))?;
            }
        }
        Ok(())
    }

    fn check_tree_bytes(&self, found: u64) -> anyhow::Result<()> {
        let expected = self.tree()?.bytes;
        ensure!(found == expected, "the tree has {found} bytes instead of {expected}");
        Ok(())
    }

    fn read_blocks(&mut self, blocks: impl Iterator<Item = u64>) -> anyhow::Result<()> {
        let path = self.dir.join(LARGE);
        let file = File::open(&path)?;
        let mut buffer = vec![0; BLOCK_BYTES as usize];
        for block in blocks {
            self.time(&path, || read_checked(&file, &mut buffer, block * BLOCK_BYTES))?;
        }
        Ok(())
    }
}

pub fn move_files(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let new = turn.dir.join(NEW);
    fs::create_dir(new.join("done"))?;
    for number in 0..turn.new_files() {
        let path = new.join(number.to_string());
        turn.time(&path, || write_and_rename(&path, &new.join(format!("done/{number}"))))?;
    }
    Ok(())
}

pub fn replace_files(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let new = turn.dir.join(NEW);
    let names = turn.new_files().div_ceil(REPLACEMENTS);
    for number in 0..turn.new_files() {
        let path = new.join((number % names).to_string());
        turn.time(&path, || write_and_rename(&new.join("temporary"), &path))?;
    }
    Ok(())
}

fn write_and_rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::write(from, CONTENTS)?;
    Ok(fs::rename(from, to)?)
}

/// Without `O_TMPFILE`, it unlinks a named file, as the C library does.
pub fn temporary_files(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let new = turn.dir.join(NEW);
    let mut fallback = None;
    let mut open = || match File::options().read(true).write(true).custom_flags(libc::O_TMPFILE | libc::O_EXCL).open(&new) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
            fallback = Some("unlinked its files after opening them, because O_TMPFILE is not supported");
            let file = File::create_new(new.join("temporary"))?;
            fs::remove_file(new.join("temporary")).map(|()| file)
        }
        opened => opened,
    };
    for _ in 0..turn.new_files() {
        turn.time(&new, || Ok(open()?.write_all(CONTENTS)?))?;
    }
    turn.fallback = fallback;
    Ok(())
}

/// The clock starts after one pass over the pages.
pub fn reread(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let path = turn.dir.join(LARGE);
    let file = File::options().read(true).write(true).open(&path)?;
    let pages = turn.scale.div_ceil(5);
    let mut buffer = [0; PAGE_BYTES as usize];
    for page in 0..pages {
        turn.stop.check()?;
        read_checked(&file, &mut buffer, page * PAGE_BYTES)?;
    }
    turn.recorder = Recorder::new(Instant::now());
    let mut rng = Rng::new(1);
    for _ in 0..pages * REREADS {
        let offset = rng.below(pages) * PAGE_BYTES;
        turn.time(&path, || read_checked(&file, &mut buffer, offset))?;
    }
    Ok(())
}

pub fn grep(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let mut bytes = 0;
    turn.walk(&turn.dir.join("tree"), &|_| Ok(()), &mut |path| fs::read(path).map(|contents| bytes += contents.len() as u64))?;
    turn.check_tree_bytes(bytes)
}

/// rsync takes the names from its source, so it lists no directory of its destination.
pub fn rsync_unchanged(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    each_name(turn, &turn.tree()?.files, |path| Ok(path.symlink_metadata()?.len()))
}

pub fn shuffled_files(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let mut names = turn.tree()?.files.clone();
    let mut rng = Rng::new(1);
    names.sort_by_cached_key(|_| rng.next_u64());
    each_name(turn, &names, |path| Ok(fs::read(path)?.len() as u64))
}

fn each_name(turn: &mut Turn<'_>, names: &[PathBuf], size_of: fn(&Path) -> io::Result<u64>) -> anyhow::Result<()> {
    let mut bytes = 0;
    for name in names {
        let path = turn.dir.join(name);
        turn.time(&path, || Ok(size_of(&path).map(|size| bytes += size)?))?;
    }
    turn.check_tree_bytes(bytes)
}

pub fn link_tree(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let top = turn.dir;
    let copy_of = |path: &Path| top.join(NEW).join(path.strip_prefix(top).expect("the walk stays below its top"));
    let mut link = |path: &Path| path.symlink_metadata().and_then(|_| fs::hard_link(path, copy_of(path)));
    turn.walk(&top.join("tree"), &|dir| fs::create_dir(copy_of(dir)), &mut link)
}

/// Only root can give files away. For another user, the calls set the owner that the files have.
pub fn chown(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let own = turn.dir.metadata()?;
    let user = if own.uid() == 0 { 1 + turn.round % 2 } else { own.uid() };
    let group = if own.uid() == 0 { user } else { own.gid() };
    let change = |path: &Path| path.symlink_metadata().and_then(|_| lchown(path, Some(user), Some(group)));
    turn.walk(&turn.dir.join("tree"), &change, &mut &change)
}

pub fn mapped_random(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let path = turn.dir.join(LARGE);
    let mapping = Mapping::new(&File::open(&path)?)?;
    let pages = blocks(turn.scale) * BLOCK_BYTES / PAGE_BYTES;
    let mut rng = Rng::new(1);
    for _ in 0..(3 * turn.scale).div_ceil(10) {
        let offset = rng.below(pages) * PAGE_BYTES;
        turn.time(&path, || check_stamp(&mapping.stamp(offset)?, offset))?;
    }
    Ok(())
}

pub fn backward_read(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    turn.read_blocks((0..blocks(turn.scale) / 2).rev())
}

/// Reads one block from each column in turn, through the first half of the columns.
pub fn column_read(turn: &mut Turn<'_>) -> anyhow::Result<()> {
    let rows = blocks(turn.scale) / COLUMNS;
    turn.read_blocks((0..rows.div_ceil(2)).flat_map(|row| (0..COLUMNS).map(move |column| column * rows + row)))
}

/// The size of the large file.
fn blocks(scale: u64) -> u64 {
    scale.next_multiple_of(COLUMNS)
}

/// Each page starts with its offset. The rest is random, so that no filesystem can compress it.
pub fn write_large(path: &Path, scale: u64, stop: &Stop) -> anyhow::Result<()> {
    let mut file = File::create_new(path)?;
    let mut block = vec![0; BLOCK_BYTES as usize];
    Rng::new(1).fill(&mut block);
    for number in 0..blocks(scale) {
        stop.check()?;
        for (index, page) in block.chunks_mut(PAGE_BYTES as usize).enumerate() {
            page[..8].copy_from_slice(&(number * BLOCK_BYTES + index as u64 * PAGE_BYTES).to_le_bytes());
        }
        file.write_all(&block)?;
    }
    Ok(file.sync_all()?)
}

fn read_checked(file: &File, buffer: &mut [u8], offset: u64) -> anyhow::Result<()> {
    file.read_exact_at(buffer, offset)?;
    check_stamp(buffer, offset)
}

fn check_stamp(page: &[u8], offset: u64) -> anyhow::Result<()> {
    ensure!(page.starts_with(&offset.to_le_bytes()), "wrong data at offset {offset}");
    Ok(())
}

/// A shared, read-only mapping of a whole file.
struct Mapping {
    start: *mut libc::c_void,
    bytes: usize,
}

impl Mapping {
    fn new(file: &File) -> io::Result<Mapping> {
        let bytes = file.metadata()?.len() as usize;
        // SAFETY: the kernel chooses the address, so no existing memory is replaced.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), bytes, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Mapping { start, bytes })
    }

    fn stamp(&self, offset: u64) -> anyhow::Result<[u8; 8]> {
        ensure!(offset + 8 <= self.bytes as u64, "the file ends before offset {offset}");
        // SAFETY: the eight bytes are inside the mapping, and an array of bytes needs no alignment.
        Ok(unsafe { self.start.byte_add(offset as usize).cast::<[u8; 8]>().read_volatile() })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the range that mmap returned, and no reference into it exists.
        unsafe { libc::munmap(self.start, self.bytes) };
    }
}
