//! Assembles the roles of a process, without real I/O. The daemon and the simulator both run this code.

mod background;
mod home;
mod packs;
mod reconcile;
mod records;
mod store;

pub use background::{Background, BackgroundDeps, OsdList};
pub use home::{HOME, ensure_home};
pub use packs::Packs;
pub use reconcile::ServiceRanges;
pub use store::Store;
