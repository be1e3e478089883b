//! The storage of one machine: its data directories and block devices, their locks, and the OSDs on them.

pub mod credentials;
pub mod device;
pub mod devices;
pub mod layout;
pub mod lock;
pub mod metas;
pub mod mounts;
pub mod open_files;
pub mod opening;
pub mod osd;
pub mod pattern;
pub mod room;
pub mod silent;
pub mod state;
pub mod unmounted;
pub mod upgrade;
pub mod volatile;
