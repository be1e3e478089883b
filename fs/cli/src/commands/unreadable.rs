//! `holdfast admin unreadable`: which files and objects lost bytes.

use super::status::human;
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use std::path::Path;

pub async fn run(data: &Path, as_json: bool) -> anyhow::Result<()> {
    let found = Client::by_data(data).await?.meta("unreadable", 0).await?.0;
    let (total, names) = (found["total"].as_u64().unwrap_or(0), found["names"].as_array().map_or(&[][..], Vec::as_slice));
    if as_json {
        println!("{}", serde_json::to_string_pretty(&found)?);
    } else {
        for name in names {
            let bytes = |k: &str| human(name[k].as_u64().unwrap_or(0));
            let (bucket, path) = (name["bucket"].as_str().unwrap_or_default(), name["path"].as_str().unwrap_or_default());
            let upload = if name["upload"] == true { " (an upload that was not completed)" } else { "" };
            println!("{:>10} of {:>10}  {bucket}/{}{upload}", bytes("unreadable_bytes"), bytes("size"), path.escape_debug());
        }
        if total > names.len() as u64 {
            println!("and {} more", total - names.len() as u64);
        }
    }
    ensure!(
        total == 0,
        "{total} files and objects have more lost or corrupt shards than their code tolerates; some may still be readable, so \
         copy what you can"
    );
    Ok(())
}
