//! One file per promise: each judges what the clients of a run were told against what they may be told.
//!
//! What always holds: a checker looks at the history alone, knows nothing of how the cluster works, and says what it expected.
//! What a client was not certainly told counts in the cluster's favour.

pub mod atomicity;
pub mod coherence;
pub mod durability;
pub mod fences;
mod files;
pub mod namespace;
pub mod right_bytes;

use crate::history::{Audit, Life};

/// The verdict: the promise that is broken, and how.
pub type Verdict = Result<(), (&'static str, String)>;

/// Judges a life against the audit that ends it.
pub fn judge(life: &Life, after: &Audit) -> Verdict {
    namespace::check(life, after).map_err(|why| ("namespace", why))?;
    right_bytes::check(life, after).map_err(|why| ("right bytes", why))?;
    coherence::check(life).map_err(|why| ("coherence", why))?;
    durability::check(life, after).map_err(|why| ("durability", why))?;
    atomicity::check(life, after).map_err(|why| ("atomicity", why))
}

/// The metadata must not contradict itself, and its usage counters must equal a recount.
pub fn metadata(service: &holdfast_meta_server::Service) -> Verdict {
    let complaints = service.check().unwrap_or_else(|error| vec![error.to_string()]);
    if complaints.is_empty() { Ok(()) } else { Err(("metadata", complaints.join("; "))) }
}
