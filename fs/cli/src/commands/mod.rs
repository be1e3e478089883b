//! One file per command.

pub mod admin;
pub mod bench;
pub mod cluster;
pub mod dump;
pub mod fs;
pub mod generate;
pub mod key;
pub mod meta;
pub mod mount;
mod ok_to_stop;
mod osd;
mod scrub;
pub mod snapshot;
pub mod status;
mod unreadable;
pub mod up;
mod upgrade;
