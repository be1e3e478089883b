//! The metadata protocol: commands that go through the replicated log, their replies, and the records readers see.
//!
//! One file per family: `attr` (inodes), `command` (what changes state), `reply`, `error`.

mod acl;
mod attr;
mod batch;
mod bucket;
mod command;
mod error;
mod extent;
mod flags;
mod history;
mod lease;
mod lifecycle;
mod listing;
mod map_page;
mod owner_quota;
mod quota;
mod range;
mod read_note;
mod sender;
mod sizes;
mod snapshot;
mod undelete;
mod versions;
mod xattr;

pub use acl::*;
pub use attr::*;
pub use batch::*;
pub use bucket::*;
pub use command::*;
pub use error::*;
pub use extent::*;
pub use flags::*;
pub use history::*;
pub use lease::*;
pub use lifecycle::*;
pub use listing::*;
pub use map_page::*;
pub use owner_quota::*;
pub use quota::*;
pub use range::*;
pub use read_note::*;
pub use sender::Sender;
pub use sizes::*;
pub use snapshot::*;
pub use undelete::*;
pub use versions::*;
pub use xattr::*;

use bytes::Bytes;

/// One path component, or a whole key in a flat bucket; 1 to 255 (1,024) bytes, never `.` or `..` in a tree.
pub type Name = Bytes;

/// Nanoseconds since the epoch, signed as POSIX times are.
pub type TimeNs = i64;
