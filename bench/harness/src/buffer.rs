//! Physically contiguous I/O buffers for fio.
//!
//! A disk can charge for each memory segment of a request, so the rate with fio's own buffer depends on how fragmented memory is.
//! Each worker therefore maps a file in huge pages. The files are on a tmpfs that has no mount point and ends with this process.
//! They are allocated once, so all targets and rounds of a job use the same memory.

use crate::job::{Job, Kind, count};
use crate::jobfile::Section;
use crate::results::Buffer;
use anyhow::{Context, anyhow, ensure};
use holdfast_objstore_base::units::{KIB, MIB, parse_size};
use std::ffi::{CStr, c_long, c_uint};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::ptr::{null, null_mut};

const PAGE_BYTES: u64 = 4 * KIB;
const HUGE_PAGE_BYTES: u64 = 2 * MIB;
/// fio adds up to two pages for alignment, and a page can have 64 KiB.
const ALIGNMENT_BYTES: u64 = 128 * KIB;
const JOB_BYTES_MAX: u64 = 256 * MIB;
/// Options that choose the buffer or change its size.
const OWN_LAYOUT: [&str; 6] = ["mem", "mem_align", "iomem_align", "bsrange", "blocksize_range", "bssplit"];

// From linux/mount.h.
const FSOPEN_CLOEXEC: c_uint = 1;
const FSMOUNT_CLOEXEC: c_uint = 1;
const FSCONFIG_SET_STRING: c_uint = 1;
const FSCONFIG_CMD_CREATE: c_uint = 6;

/// The buffers of one run.
pub struct Buffers(anyhow::Result<Tmpfs>);

impl Buffers {
    pub fn allocate(jobs: &[Job]) -> Buffers {
        let needs: Vec<Vec<u64>> = jobs.iter().filter_map(|job| worker_bytes(job).ok()).collect();
        let largest = (0..).map_while(|worker| needs.iter().filter_map(|need| need.get(worker).copied()).max());
        Buffers(Tmpfs::with_files(c"always", largest))
    }

    /// The buffer that `job` gets.
    pub fn describe(&self, job: &Job) -> Buffer {
        let reason = self.directory(job).err().map(|error| format!("{error:#}"));
        Buffer { contiguous: reason.is_none(), reason }
    }

    /// Gives each worker its own file. fio would make the workers of one section share it, and frees its name twice.
    pub fn assign(&self, job: &Job, sections: Vec<Section>) -> Vec<Section> {
        let Ok(Some(directory)) = self.directory(job) else { return sections };
        let mut workers: Vec<Section> = sections.iter().flat_map(split).collect();
        for (number, worker) in workers.iter_mut().enumerate() {
            worker.set("mem", format!("mmapshared:{}/{number}", directory.display()));
        }
        workers
    }

    /// `None` if the job needs no files.
    fn directory(&self, job: &Job) -> anyhow::Result<Option<&Path>> {
        if worker_bytes(job)?.is_empty() {
            return Ok(None);
        }
        self.0.as_ref().map(|tmpfs| Some(tmpfs.path.as_path())).map_err(|error| anyhow!("{error:#}"))
    }
}

/// The file size for each worker. It is empty if no block exceeds a page, because a page is always contiguous.
fn worker_bytes(job: &Job) -> anyhow::Result<Vec<u64>> {
    let mut blocks = Vec::new();
    for section in &job.measured {
        if let Some(option) = OWN_LAYOUT.iter().find(|option| section.get(option).is_some()) {
            anyhow::bail!("the job sets {option}");
        }
        blocks.push(section.get("bs").map_or(Ok(PAGE_BYTES), parse_size).ok().context("the job's bs is not one plain size")?);
    }
    let mut sizes = Vec::new();
    if blocks.iter().all(|block| *block <= PAGE_BYTES) {
        return Ok(sizes);
    }
    for (section, block) in job.measured.iter().zip(blocks) {
        // Splitting a user's section would change the meaning of options that depend on the worker's number.
        let is_user = matches!(job.kind, Kind::User(_));
        ensure!(!is_user || section.get("numjobs").is_none_or(|workers| workers == "1"), "the workers of numjobs would share it");
        let depth: u64 = section.get("iodepth").map_or(Ok(1), str::parse).ok().context("the job's iodepth is not a plain number")?;
        let bytes = (block.saturating_mul(depth).min(JOB_BYTES_MAX) + ALIGNMENT_BYTES).next_multiple_of(HUGE_PAGE_BYTES);
        sizes.extend((0..count(section, "numjobs")).map(|_| bytes));
    }
    ensure!(sizes.iter().sum::<u64>() <= JOB_BYTES_MAX, "the job needs more than {} MiB", JOB_BYTES_MAX / MIB);
    Ok(sizes)
}

/// One section for each worker of a built-in section.
fn split(section: &Section) -> Vec<Section> {
    let workers = count(section, "numjobs");
    if workers == 1 {
        return vec![section.clone()];
    }
    let worker = |number: u32| {
        let mut worker = section.clone();
        worker.remove(&["numjobs", "offset_increment", "stonewall"]);
        if let Some(format) = section.get("filename_format") {
            worker.set("filename_format", format.replace("$jobnum", &number.to_string()));
        }
        if let Some(step) = section.get("offset_increment").and_then(|step| step.parse::<u64>().ok()) {
            worker.set("offset", step * u64::from(number));
        }
        worker
    };
    (0..workers).map(worker).collect()
}

struct Tmpfs {
    /// Leads through `/proc` to the descriptor.
    path: PathBuf,
    _mount: OwnedFd,
}

impl Tmpfs {
    /// Creates the files `0`, `1` and so on. `huge` is the value of that mount option.
    fn with_files(huge: &CStr, sizes: impl Iterator<Item = u64>) -> anyhow::Result<Tmpfs> {
        let mount = mount_detached(huge).context("cannot create a tmpfs with huge pages, which needs root and Linux 5.2")?;
        let path = Path::new("/proc/self").canonicalize()?.join(format!("fd/{}", mount.as_raw_fd()));
        for (number, bytes) in sizes.enumerate() {
            let file = File::create_new(path.join(number.to_string())).context("cannot create a file on the tmpfs")?;
            file.set_len(bytes)?;
            touch_huge_pages(&file, bytes).context("cannot map a file on the tmpfs")?;
            // One write has allocated each 2 MiB, which only a huge page can do.
            ensure!(file.metadata()?.blocks() * 512 == bytes, "the kernel provided no 2 MiB pages; they are disabled, or none is free");
        }
        Ok(Tmpfs { path, _mount: mount })
    }
}

fn mount_detached(huge: &CStr) -> io::Result<OwnedFd> {
    let check = |result: c_long| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) };
    // SAFETY: the strings outlive the calls. fsopen and fsmount return new descriptors that nothing else owns.
    unsafe {
        let context = OwnedFd::from_raw_fd(check(libc::syscall(libc::SYS_fsopen, c"tmpfs".as_ptr(), FSOPEN_CLOEXEC))?);
        let fd = context.as_raw_fd();
        check(libc::syscall(libc::SYS_fsconfig, fd, FSCONFIG_SET_STRING, c"huge".as_ptr(), huge.as_ptr(), 0))?;
        check(libc::syscall(libc::SYS_fsconfig, fd, FSCONFIG_CMD_CREATE, null::<u8>(), null::<u8>(), 0))?;
        Ok(OwnedFd::from_raw_fd(check(libc::syscall(libc::SYS_fsmount, fd, FSMOUNT_CLOEXEC, 0))?))
    }
}

/// Writes one byte to each 2 MiB through a mapping. Some kernels choose the page size of a `write` call by its length.
fn touch_huge_pages(file: &File, bytes: u64) -> io::Result<()> {
    let length = bytes as usize;
    // SAFETY: the mapping is new, covers the file, and is accessed only within its length before it is removed.
    unsafe {
        let start = libc::mmap(null_mut(), length, libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED, file.as_raw_fd(), 0);
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        (0..length).step_by(HUGE_PAGE_BYTES as usize).for_each(|offset| start.cast::<u8>().add(offset).write_volatile(0));
        libc::munmap(start, length);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::embedded;

    fn user_job(options: &str) -> Job {
        let text = format!("[a]\n{}", options.replace(' ', "\n"));
        Job::parse(Path::new("a.fio"), &text, Kind::User(0), &|_| anyhow::bail!("no includes")).unwrap().remove(0)
    }

    fn without_allocation() -> Buffers {
        Buffers(Ok(Tmpfs { path: "/huge".into(), _mount: File::open("/dev/null").unwrap().into() }))
    }

    #[test]
    fn a_buffer_holds_all_requests_in_flight() {
        assert_eq!(worker_bytes(&user_job("bs=1m iodepth=4")).unwrap(), [6 * MIB]);
        assert_eq!(worker_bytes(&user_job("bs=4k numjobs=32")).unwrap(), [0; 0]);
        assert!(embedded().iter().all(|job| worker_bytes(job).is_ok()));
    }

    #[test]
    fn a_job_that_cannot_use_the_files_runs_as_written_and_says_why() {
        let buffers = without_allocation();
        for (options, reason) in [
            ("bs=1m iomem=malloc", "sets mem"),
            ("bsrange=4k-1m", "sets bsrange"),
            ("bs=4k,1m", "plain size"),
            ("bs=1m iodepth=$ncpus", "plain number"),
            ("bs=1m numjobs=2 verify=crc32c", "would share"),
            ("bs=1g", "more than 256 MiB"),
        ] {
            let job = user_job(options);
            let buffer = buffers.describe(&job);
            assert!(!buffer.contiguous && buffer.reason.unwrap().contains(reason), "{options}");
            assert_eq!(buffers.assign(&job, job.measured.clone()), job.measured);
        }
    }

    #[test]
    fn without_huge_pages_only_small_blocks_are_contiguous() {
        let buffers = Buffers(Tmpfs::with_files(c"never", [HUGE_PAGE_BYTES].into_iter()));
        assert_eq!(["bs=4k", "bs=8k"].map(|options| buffers.describe(&user_job(options)).contiguous), [true, false]);
    }

    #[test]
    fn each_worker_gets_its_own_buffer_file_and_device_range() {
        let job = embedded().into_iter().find(|job| job.name == "seq-read-x4").unwrap();
        let mut sections = job.measured.clone();
        sections[0].set("offset_increment", 100);
        let workers = without_allocation().assign(&job, sections);
        let options = ["mem", "filename_format", "offset", "numjobs", "stonewall"].map(|key| workers[3].get(key));
        assert_eq!((workers.len(), options), (4, [Some("mmapshared:/huge/3"), Some("holdfast-fio.stream.3"), Some("300"), None, None]));
    }
}
