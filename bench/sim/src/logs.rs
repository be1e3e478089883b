//! Copies the product's log into the trace, when `HOLDFAST_SIM_LOG` holds a filter such as `holdfast=debug`.

use crate::trace::Trace;
use std::io;
use std::sync::Arc;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;

/// Captures this thread's log until the guard is dropped.
pub fn capture(trace: Arc<Trace>) -> Option<DefaultGuard> {
    let filter: Targets = std::env::var("HOLDFAST_SIM_LOG").ok()?.parse().ok()?;
    let lines = tracing_subscriber::fmt::layer().without_time().with_writer(move || Lines(trace.clone()));
    Some(tracing::subscriber::set_default(tracing_subscriber::registry().with(lines).with(filter)))
}

struct Lines(Arc<Trace>);

impl io::Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.note(format_args!("{}", String::from_utf8_lossy(line).trim()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
