//! The buckets and files that `admin meta restore` would lose.

use crate::args::duration::counted;
use crate::table::printable;
use holdfast_fs_daemon::api::ListChangesReply;

/// Buckets beyond this are only counted.
const BUCKETS_MAX: usize = 20;

/// `commands` counts all commands after the backup, and `unexamined` those of them that `changes` does not cover.
pub fn print(changes: anyhow::Result<ListChangesReply>, commands: u64, unexamined: u64) {
    let ListChangesReply { buckets, examples } = match changes {
        Ok(changes) => changes,
        Err(error) => {
            return println!("lost by the restore: {commands} commands after the backup; their files cannot be listed: {error:#}");
        }
    };

    let (new, changed) = buckets.iter().fold((0, 0), |(new, changed), bucket| (new + bucket.new_files, changed + bucket.changed_files));
    let files = |new, changed| format!("{} and the changes to {}", counted(new, "new file"), counted(changed, "file"));
    let new_buckets = buckets.iter().filter(|bucket| bucket.is_new).count() as u64;
    println!("lost by the restore: {}, {}", counted(new_buckets, "new bucket"), files(new, changed));

    for bucket in buckets.iter().take(BUCKETS_MAX) {
        match bucket.is_new {
            true => println!("  bucket {}: the whole bucket, with {}", bucket.name, counted(bucket.new_files, "file")),
            false => println!("  bucket {}: {}", bucket.name, files(bucket.new_files, bucket.changed_files)),
        }
    }
    if buckets.len() > BUCKETS_MAX {
        println!("  and {}", counted((buckets.len() - BUCKETS_MAX) as u64, "more bucket"));
    }

    for file in &examples {
        println!("  {:<8} {}:{}", if file.is_new { "new" } else { "changed" }, file.bucket, printable(&file.path));
    }
    if let more @ 1.. = (new + changed).saturating_sub(examples.len() as u64) {
        println!("  and {}", counted(more, "more file"));
    }
    if unexamined > 0 {
        println!("  and the files of {}, which only the metadata log has", counted(unexamined, "later command"));
    }

    println!("the restore undoes {} after the backup, including deletions and changes of directories", counted(commands, "command"));
}
