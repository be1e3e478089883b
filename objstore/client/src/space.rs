//! The one owner of free space in a process: mounts, the gateway and background copies all ask its [`Admission`].
//!
//! `ledger` makes the decisions, without I/O or a clock. `admission` gives it the OSDs' reports, and has every wait for space.
//! Deletions and cleaning use the OSDs' own reserves, and never come here.

mod admission;
mod claim;
mod ledger;
mod reservation;

pub use admission::{Admission, Buffers};
pub use claim::{Claim, buffered_cost};
pub use ledger::Supply;
pub use reservation::Reservation;
