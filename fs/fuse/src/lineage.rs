//! The ancestors of a calling thread, from /proc. They tell a program that has outlived a loss from one that started afterwards.

use holdfast_fs_vfs::Task;

/// USER_HZ is 100.
const TICK_NS: u64 = 10_000_000;
/// PF_FORKNOEXEC. Threads have it too.
const FORKED_WITHOUT_EXEC: u64 = 0x40;
/// PF_KTHREAD.
const KERNEL_THREAD: u64 = 0x20_0000;
/// Ids can be reused during the walk, which must end anyway.
const DEPTH_MAX: usize = 64;

/// Fields of proc_pid_stat(5).
struct Stat {
    id: u32,
    parent: u32,
    flags: u64,
    start_ticks: u64,
    /// A fork keeps this address. It tells the parent that forked from one that has adopted an orphan.
    stack: u64,
    is_nfs_server: bool,
}

/// See [`holdfast_fs_vfs::KernelNotify::lineage`]. It blocks while one of the tasks executes a new program.
pub fn lineage(thread: u32) -> Vec<Task> {
    let process = read(thread, "status").and_then(|status| status.lines().find_map(|line| line.strip_prefix("Tgid:")?.trim().parse().ok()));
    let processes = std::iter::successors(process.and_then(stat), |child| stat(child.parent)).take(DEPTH_MAX);
    let all = Vec::from_iter(stat(thread).filter(|_| process != Some(thread)).into_iter().chain(processes));
    let tasks = all.iter().enumerate().map(|(index, task)| {
        let is_copy = task.flags & FORKED_WITHOUT_EXEC != 0 && all.get(index + 1).is_some_and(|parent| parent.stack == task.stack);
        Task { id: task.id, started_ns: task.start_ticks * TICK_NS, begins_program: !is_copy, is_nfs_server: task.is_nfs_server }
    });
    tasks.collect()
}

fn read(id: u32, file: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&std::fs::read(format!("/proc/{id}/task/{id}/{file}")).ok()?).into())
}

fn stat(id: u32) -> Option<Stat> {
    let text = read(id, "stat")?;
    let field = |number: usize| text.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse::<u64>().ok();
    let flags = field(9)?;
    let is_nfs_server = flags & KERNEL_THREAD != 0 && text.contains(" (nfsd) ");
    Some(Stat { id, parent: field(4)? as u32, flags, start_ticks: field(22)?, stack: field(28)?, is_nfs_server })
}
