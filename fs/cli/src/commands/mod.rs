//! One file per command.

pub mod admin;
pub mod alias;
pub mod bench;
pub mod cache;
mod check;
pub mod cluster;
pub mod csi;
pub mod dump;
pub mod fs;
pub mod generate;
pub mod info;
pub mod key;
pub mod meta;
pub mod mount;
mod ok_to_stop;
pub mod osd;
pub mod quota;
mod restore_losses;
pub mod scrub;
pub mod sessions;
pub mod snapshot;
pub mod status;
pub mod token;
pub mod top;
mod unreadable;
pub mod up;
mod upgrade;
