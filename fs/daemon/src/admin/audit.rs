//! The audit log: a line before and after each administrative change, and one for each refusal.
//!
//! The lines go to the log of the process that took the call. The first line is written before the change, so a crash cannot hide one.

use super::access::Caller;
use crate::api::Error;
use parking_lot::Mutex;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// The binary logs this target whatever level the operator chose.
const TARGET: &str = "audit";
/// Strangers must not be able to fill the log.
const STRANGER_INTERVAL: Duration = Duration::from_secs(1);

/// A change that is running. If it is dropped, the caller has gone and the change may still complete.
pub struct Entry {
    subject: String,
    outcome: String,
}

impl Entry {
    pub fn begin(caller: &Caller, change: String) -> Entry {
        let subject = format!("{caller}: {change}");
        tracing::info!(target: TARGET, "audit: {subject}: started");
        Entry { subject, outcome: "outcome unknown, because the call was interrupted".into() }
    }

    pub fn end(mut self, answer: Result<Option<String>, &Error>) {
        self.outcome = match answer {
            Ok(made) => made.map_or("done".into(), |made| format!("done ({made})")),
            Err(error) => format!("failed: {:?}", error.message),
        };
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        tracing::info!(target: TARGET, "audit: {}: {}", self.subject, self.outcome);
    }
}

pub fn refused(caller: &Caller, attempt: &str) {
    tracing::info!(target: TARGET, "audit: {caller}: {attempt}: denied");
}

/// Logs failed authentications, up to one per interval.
#[derive(Default)]
pub struct Strangers(Mutex<Option<Instant>>);

impl Strangers {
    pub fn refused(&self, address: IpAddr, why: &str) {
        let mut last = self.0.lock();
        if last.is_none_or(|last| last.elapsed() >= STRANGER_INTERVAL) {
            *last = Some(Instant::now());
            tracing::info!(target: TARGET, "audit: a caller from {address} is not authenticated: {why}");
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caller::Local(Some(process)) => write!(f, "local user {} (pid {})", process.uid(), process.pid().unwrap_or(0)),
            Caller::Local(None) => f.write_str("a local user"),
            Caller::Token(holder) => write!(f, "token {} {:?} from {}", holder.id.0, holder.name, holder.address),
            Caller::User(user) => write!(f, "user {:?} in the role {} from {}", user.name, user.role, user.address),
            Caller::Link(address) => write!(f, "a console link from {address}"),
        }
    }
}
