//! `holdfast admin scrub`: begins one and shows how far it is.

use super::status::scrub_line;
use crate::output::human;
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::Status;
use std::io::{IsTerminal, Write};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(200);

pub async fn run(deep: bool, quick: bool, detach: bool, mut client: Client) -> anyhow::Result<()> {
    let started = client.typed_status().await?;
    let last = |status: &Status| if deep { status.scrub.state.deep.clone() } else { status.scrub.state.light.clone() };
    client.call(api::StartScrubRequest { deep, quick }).await?;
    if detach {
        return Ok(());
    }
    let kind = if deep { "deep" } else { "light" };
    let (mut shown, mut term, mut started_ns) = (String::new(), started.term, None);
    loop {
        let status = client.typed_status().await?;
        let running = status.scrub.state.running.as_ref().map(|running| running.started_ns);
        if status.term.is_some() && status.term != term && status.repair.state != "unknown" {
            // A new leader knows only of a scrub whose start was stored.
            if started_ns.is_none() || started_ns != running.or(last(&status).map(|done| done.started_ns)) {
                eprintln!("the leader changed; starting the scrub again");
                return Box::pin(run(deep, quick, detach, client)).await;
            }
            term = status.term;
        }
        started_ns = running.filter(|_| !status.scrub.asked).or(started_ns);
        let is_idle = !status.scrub.asked && status.scrub.state.running.is_none();
        if let Some(done) = last(&status).filter(|done| is_idle && last(&started).is_none_or(|before| before.ended_ns != done.ended_ns)) {
            println!("{kind} scrub: {} stripes, {} read, {} faults", done.stripes, human(done.bytes), done.faults);
            for osd in status.scrub.pending_osds.iter().filter(|_| deep) {
                eprintln!("{osd} is unavailable; it continues this scrub when it returns");
            }
            if done.faults > 0 {
                repaired(&mut client).await?;
            }
            return ensure_readable(&mut client).await;
        }
        let line = scrub_line(&status);
        if line != shown && std::io::stderr().is_terminal() {
            eprint!("\r{line}   ");
            // Nobody may be looking.
            let _ = std::io::stderr().flush();
            shown = line;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Shards on an OSD that is out of service are not counted as faults, but too many of them also make data unreadable.
async fn ensure_readable(client: &mut Client) -> anyhow::Result<()> {
    let total = client.call(api::ListUnreadableRequest {}).await?.total;
    ensure!(total == 0, "files or objects with too few available shards: {total}; list them with: holdfast admin unreadable");
    Ok(())
}

/// Waits until repair has done what it can, and says what is left.
async fn repaired(client: &mut Client) -> anyhow::Result<()> {
    loop {
        let repair = client.typed_status().await?.repair;
        if matches!(repair.state, "repairing" | "unknown") {
            tokio::time::sleep(LOOK_EVERY).await;
            continue;
        }
        let (lost, see) = (repair.lost, "list the affected files with: holdfast admin unreadable");
        ensure!(lost == 0, "{lost} stripes cannot be repaired: they have lost more shards than their code tolerates; {see}");
        match repair.waiting {
            0 => println!("all faults are repaired"),
            waiting => println!("{waiting} stripes wait for an OSD that can store their missing shards; see: holdfast status"),
        }
        return Ok(());
    }
}
