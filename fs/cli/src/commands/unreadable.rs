//! `holdfast admin unreadable`: which files and objects lost bytes.

use crate::output::human;
use crate::table::{escaped_path, print_json};
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;

pub async fn run(mut client: Client, as_json: bool) -> anyhow::Result<()> {
    let found = client.call(api::ListUnreadableRequest {}).await?;
    let (total, names) = (found.total, &found.names);
    if as_json {
        print_json(&found)?;
    } else {
        for api::UnreadableFile { bucket, path, unreadable_bytes, size, upload, raw_path } in names {
            let upload = if *upload { " (an upload that was not completed)" } else { "" };
            println!(
                "{:>10} of {:>10}  {bucket}/{}{upload}",
                human(*unreadable_bytes),
                human(*size),
                escaped_path(path, raw_path.as_deref())
            );
        }
        if total > names.len() as u64 {
            println!("and {} more", total - names.len() as u64);
        }
        if !found.at_risk.is_empty() {
            println!("No file has lost bytes. These are intact, but lie in stripes that cannot be repaired; write them again:");
        }
        for api::UnreadableFile { bucket, path, raw_path, .. } in &found.at_risk {
            println!("  {bucket}/{}", escaped_path(path, raw_path.as_deref()));
        }
    }
    ensure!(
        total == 0,
        "{total} files and objects have more lost or corrupt shards than their code tolerates; their other bytes are readable, so \
         copy what you can"
    );
    Ok(())
}
