//! The system call that a thread waits in, from /proc.
//!
//! A permission check and a `stat` send the same request. Only the second needs the size and the times of a directory.

use parking_lot::Mutex;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The open files of recent callers, by their thread's number. A file belongs to its thread, and fails once that has ended.
static RECENT: [Mutex<Option<(u32, File)>>; 32] = [const { Mutex::new(None) }; 32];

/// A thread that is still running after so many looks counts as invisible.
const LOOKS_MAX: u32 = 5000;

/// None of these returns the attributes of a directory. Their numbers mean no such call in the 32-bit ABIs either.
const ON_NAMES: &[libc::c_long] = &[
    libc::SYS_openat,
    libc::SYS_mkdirat,
    libc::SYS_unlinkat,
    libc::SYS_renameat2,
    // The C library calls this for `rename` on arm64.
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    libc::SYS_renameat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rename,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_unlink,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_mkdir,
];

/// False also if this process may not see the thread, or the thread is not asleep yet.
pub(super) async fn is_on_names(thread: u32) -> bool {
    // The read blocks while the thread's process executes a program, which can wait for this mount.
    let number = tokio::task::spawn_blocking(move || number_of(thread)).await;
    matches!(number, Ok(Some(number)) if ON_NAMES.contains(&number))
}

/// The call in which a thread waits for this mount, or -1 for none. `None` if this process may not see the thread.
pub(super) async fn awaited_by(thread: u32) -> Option<libc::c_long> {
    for _ in 0..LOOKS_MAX {
        let word = tokio::task::spawn_blocking(move || first_word(thread)).await.ok()??;
        if word.trim_end() != "running" {
            return word.parse().ok();
        }
        // It has sent its request, and goes to sleep when it gets a core.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    None
}

fn number_of(thread: u32) -> Option<libc::c_long> {
    first_word(thread)?.parse().ok()
}

fn first_word(thread: u32) -> Option<String> {
    let slot = &RECENT[thread as usize % RECENT.len()];
    let recent = slot.lock().take();
    let file = match recent {
        Some((known, file)) if known == thread => file,
        _ => File::open(format!("/proc/{thread}/task/{thread}/syscall")).ok()?,
    };
    // A read at offset 0 makes the kernel look at the thread again.
    let mut start = [0; 16];
    let len = file.read_at(&mut start, 0).ok()?;
    *slot.lock() = Some((thread, file));
    std::str::from_utf8(&start[..len]).ok()?.split(' ').next().map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    #[test]
    fn a_kept_file_shows_the_present_call() {
        let (mut reader, mut writer) = std::io::pipe().unwrap();
        let (tell, told) = std::sync::mpsc::channel();
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let waiter = std::thread::spawn(move || {
            // SAFETY: the call takes no arguments.
            tell.send(unsafe { libc::gettid() } as u32).unwrap();
            reader.read_exact(&mut [0]).unwrap();
            stopped.recv().unwrap_err();
        });
        let thread = told.recv().unwrap();
        let reaches = |number| {
            (0..60_000).any(|_| {
                std::thread::sleep(std::time::Duration::from_millis(1));
                number_of(thread) == Some(number)
            })
        };
        assert!(reaches(libc::SYS_read));
        writer.write_all(&[0]).unwrap();
        assert!(reaches(libc::SYS_futex));
        drop(stop);
        waiter.join().unwrap();
    }
}
