//! `holdfast snapshot diff`: one line for each path that differs.

use crate::table::escaped;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;

pub async fn run(mut client: Client, mut request: api::DiffSnapshotsRequest, json: bool) -> anyhow::Result<()> {
    let mut all = Vec::new();
    loop {
        let page = client.call(request.clone()).await?;
        all.extend(page.differences);
        request.after = page.next;
        if request.after.is_none() {
            break;
        }
    }
    if json {
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else {
        print!("{}", all.iter().map(line).collect::<String>());
    }
    Ok(())
}

fn line(difference: &api::Difference) -> String {
    let shown = |path: &str, raw: &Option<Vec<u8>>| {
        let path = raw.as_deref().unwrap_or(path.as_bytes());
        (if path.is_empty() { ".".to_string() } else { escaped(path) }) + if difference.directory { "/" } else { "" }
    };
    let from = difference.from.as_deref().map_or(String::new(), |from| shown(from, &difference.raw_from) + " -> ");
    format!("{:<9} {from}{}\n", difference.change, shown(&difference.path, &difference.raw_path))
}
