//! `holdfast events`: a cursor, and then one line for each change of a bucket.

mod filter;

use crate::args::duration::in_words;
use crate::args::events::Events;
use crate::callers::CallerNames;
use crate::table::escaped;
use anyhow::bail;
use filter::Filter;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_objstore_base::date;
use serde_json::json;
use std::io::Write;
use std::time::Duration;
use tokio::time::sleep;

/// Events gather for this long between two calls.
const GATHER: Duration = Duration::from_millis(25);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub async fn run(args: Events) -> anyhow::Result<()> {
    let filter = Filter::new(&args).await?;
    let from_oldest = args.all || args.since.is_some() || filter.is_set() && !args.follow;

    let mut client = args.of.cluster.connect().await?;
    let after = args.after.map(|cursor| cursor.to_string());
    let mut request = api::ListEventsRequest { bucket: args.of.bucket.clone(), after, from_oldest, with_attributes: args.attributes };
    let mut page = client.call(request.clone()).await?;
    if page.gap.is_none() {
        println!("{}", if args.json { json!({ "cursor": page.start }).to_string() } else { page.start.clone() });
    }

    let mut names = CallerNames::default();
    let mut has_found = false;
    loop {
        if let Some(gap) = page.gap {
            if args.json {
                println!("{}", json!({ "gap": gap }));
            }
            bail!("{gap}; take a new cursor with `holdfast events {}`, and list the bucket again", request.bucket);
        }

        let selected = page.events.iter().filter(|event| filter.passes(event));
        let lines: String = selected.map(|event| if args.json { format!("{}\n", json!(event)) } else { line(event, &mut names) }).collect();
        has_found |= !lines.is_empty();
        std::io::stdout().write_all(lines.as_bytes())?;

        if !page.has_more {
            if !args.follow {
                if filter.is_set() && !has_found && !args.json {
                    eprintln!("no event matches among those that the bucket still keeps; see --keep-events of `holdfast bucket set`");
                    if args.path.is_some() {
                        eprintln!("--path starts at the root of the bucket, unless it lies on a mount of that bucket");
                    }
                }
                return Ok(());
            }
            sleep(GATHER).await;
        }

        request.after = Some(page.next);
        page = if args.follow { read_patiently(&args, &mut client, &request).await? } else { client.call(request.clone()).await? };
    }
}

/// `bucket set --keep-events`. Zero stands for off.
pub async fn keep(client: &mut Client, bucket: &str, keep: Duration) -> anyhow::Result<()> {
    let keep_ms = Some(api::milliseconds(keep)).filter(|ms| *ms > 0);
    client.call(api::KeepEventsRequest { bucket: bucket.into(), keep_ms }).await?;
    match keep_ms {
        Some(_) => println!("the bucket {bucket} records its events, and keeps them for {}", in_words(keep)),
        None => println!("the bucket {bucket} records events only for its rules and listeners"),
    }
    Ok(())
}

/// Outlasts restarts and failovers. Only a refusal by the cluster ends it.
async fn read_patiently(args: &Events, client: &mut Client, request: &api::ListEventsRequest) -> anyhow::Result<api::ListEventsReply> {
    let mut has_warned = false;
    loop {
        match client.call(request.clone()).await {
            Err(error) if error.downcast_ref::<api::Error>().is_none_or(|error| error.kind == api::Kind::Unavailable) => {
                if !std::mem::replace(&mut has_warned, true) {
                    eprintln!("warning: waiting for the cluster: {error:#}");
                }
            }
            answer => return answer,
        }
        sleep(RETRY_PAUSE).await;
        if let Ok(connected) = args.of.cluster.connect().await {
            *client = connected;
        }
    }
}

fn line(event: &api::Event, names: &mut CallerNames) -> String {
    let slash = if event.kind == "directory" { "/" } else { "" };
    let shown = |path: &str, raw: &Option<Vec<u8>>| escaped(raw.as_deref().unwrap_or(path.as_bytes())) + slash;
    let from = event.from.as_deref().map_or(String::new(), |from| shown(from, &event.raw_from) + " -> ");
    let change = if event.incomplete { "incomplete" } else { &event.change };
    let by = event.caller.as_ref().map_or_else(String::new, |caller| format!("  by {}", names.describe(caller)));
    format!(
        "{}  {}  {change}  {from}{}{by}\n",
        event.cursor,
        date::iso(event.time_ns.max(0).unsigned_abs()),
        shown(&event.path, &event.raw_path)
    )
}
