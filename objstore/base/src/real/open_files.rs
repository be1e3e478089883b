//! The descriptors of this process, and their limit.

const DESCRIPTORS: &str = "/proc/self/fd";

#[derive(Debug, Clone, Copy)]
pub struct OpenFiles {
    /// Zero if it is unknown.
    pub used: u64,
    pub limit: u64,
}

impl OpenFiles {
    pub fn now() -> OpenFiles {
        let mut limits = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: libc::RLIM_INFINITY };
        // SAFETY: the call only writes to `limits`.
        unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limits) };
        let limit = limits.rlim_cur;
        // From Linux 6.2 on, the size of the directory is the number of its entries.
        let size = std::fs::metadata(DESCRIPTORS).map_or(0, |meta| meta.len());
        if size > 0 {
            return OpenFiles { used: size, limit };
        }
        let used = match std::fs::read_dir(DESCRIPTORS) {
            Ok(entries) => entries.count() as u64,
            Err(error) if error.raw_os_error() == Some(libc::EMFILE) => limit,
            Err(_) => 0,
        };
        OpenFiles { used, limit }
    }
}
