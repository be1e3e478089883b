//! The system call that a thread waits in, from /proc.
//!
//! A permission check and a `stat` send the same request. Only the second needs the size and the times of a directory.

/// None of these returns the attributes of a directory. Their numbers mean no such call in the 32-bit ABIs either.
const ON_NAMES: &[libc::c_long] = &[
    libc::SYS_openat,
    libc::SYS_mkdirat,
    libc::SYS_unlinkat,
    libc::SYS_renameat2,
    #[cfg(target_arch = "x86_64")]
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
    let read = tokio::task::spawn_blocking(move || std::fs::read_to_string(format!("/proc/{thread}/task/{thread}/syscall"))).await;
    let Ok(Ok(line)) = read else { return false };
    line.split(' ').next().and_then(|number| number.parse().ok()).is_some_and(|number| ON_NAMES.contains(&number))
}
