//! `holdfast cache`

mod progress;
mod tree;
mod warm;

use crate::args::Cache;
use crate::output::human;
use crate::table::{print_json, printable};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::storage::cache::{CacheCommand, Status};

pub async fn run(command: Cache) -> anyhow::Result<()> {
    match command {
        Cache::Warm { paths, jobs } => warm::run(paths, jobs.into()).await,
        Cache::Status { path, json } => {
            let status = Client::by_data(&path).await?.call(CacheCommand::Status).await?;
            if json {
                return print_json(&status);
            }
            lines(&status).iter().for_each(|(label, text)| println!("{label:<10} {}", printable(text)));
            Ok(())
        }
    }
}

fn state(status: &Status) -> String {
    format!("{}{}", status.state.name(), status.why.as_ref().map_or(String::new(), |why| format!(": {why}")))
}

/// The share of hits among the bytes read, or a dash.
pub fn hit_rate(hit_bytes: u64, miss_bytes: u64) -> String {
    (100 * u128::from(hit_bytes))
        .checked_div(u128::from(hit_bytes) + u128::from(miss_bytes))
        .map_or("-".into(), |percent| format!("{percent} %"))
}

fn used(status: &Status) -> String {
    format!("{} of {}", human(status.used_bytes), human(status.size_bytes))
}

/// The line of `holdfast status`.
pub fn summary(status: &Status) -> String {
    format!("{} used in {}, hits {}", used(status), printable(&status.dir), hit_rate(status.hit_bytes, status.miss_bytes))
}

fn lines(status: &Status) -> Vec<(&'static str, String)> {
    let encrypted = if status.encrypted { " (encrypted)" } else { "" };
    let mut lines = vec![
        ("state", state(status)),
        ("directory", format!("{}{encrypted}", status.dir)),
        ("used", used(status)),
        ("memory", format!("{} of --memory", human(status.memory_bytes))),
        ("hits", format!("{} ({})", human(status.hit_bytes), hit_rate(status.hit_bytes, status.miss_bytes))),
        ("misses", human(status.miss_bytes)),
        ("evicted", human(status.evicted_bytes)),
    ];
    lines.extend(
        (status.skipped_bytes > 0).then(|| ("skipped", format!("{} while the disk was slow or unavailable", human(status.skipped_bytes)))),
    );
    let errors = || format!("{} damaged reads, {} disk errors", status.damaged_reads, status.errors);
    lines.extend((status.damaged_reads + status.errors > 0).then(|| ("errors", errors())));
    lines
}
