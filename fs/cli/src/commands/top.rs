//! `holdfast top`: samples a process at intervals, and shows the differences.

mod busiest;
mod contended;
mod frame;
mod names;
mod screen;

use crate::args::Top;
use crate::signals::Signals;
use contended::Contended;
use frame::Frame;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use screen::Screen;
use std::io::{IsTerminal, Write};
use tokio::time::{Instant, sleep_until, timeout_at};

/// Rows of each table of files or clients, when no screen limits them.
const PLAIN_ROWS: usize = 10;

pub async fn run(args: Top) -> anyhow::Result<()> {
    let process = args.data.connect().await?;
    let is_plain = args.plain || !std::io::stdout().is_terminal() || std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    if is_plain {
        return watch(process, &args, |frame| writeln!(std::io::stdout(), "{}", frame.render(usize::MAX, PLAIN_ROWS))).await;
    }
    let mut signals = Signals::take()?;
    let (screen, quit) = Screen::enter()?;
    screen.draw("holdfast top: measuring")?;
    let draw = |frame: &Frame| screen.draw(&frame.fit(Screen::size().0));
    tokio::select! {
        outcome = watch(process, &args, draw) => outcome,
        () = signals.any() => Ok(()),
        Ok(()) = quit => Ok(()),
    }
}

async fn watch(mut process: Client, args: &Top, show: impl Fn(&Frame) -> std::io::Result<()>) -> anyhow::Result<()> {
    let place = args.data.target()?.to_string();
    let mut before = process.activity().await?;
    let mut contended = Contended::default();
    for _ in 0..args.count.unwrap_or(u64::MAX) {
        let next = Instant::now() + args.interval;
        // The leader measures for half a second. A remote mount, or a node without a leader, shows no clients.
        let clients = timeout_at(next + args.interval / 2, process.call(api::ListClientsRequest {})).await;
        let clients = clients.ok().and_then(Result::ok).unwrap_or_default();
        let contended = if clients.clients.is_empty() { Vec::new() } else { contended.rows(&mut process).await };
        sleep_until(next).await;
        let now = process.activity().await?;
        show(&Frame::new(&place, &before, &now, &clients, contended))?;
        before = now;
    }
    Ok(())
}
