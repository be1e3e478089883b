//! The `holdfast bench` commands: [`ceiling`], [`s3`], [`meta`], [`sharing`] and [`compare`].
//!
//! Each command runs the same work on several targets in turns, and writes `results.json`. Reports are drawn from that file alone.
//! The harness controls Holdfast only through its command line, so it also works with binaries of other versions.

mod background;
mod buffer;
mod ceiling;
mod cell;
mod compare;
mod counters;
mod daemon;
mod date;
mod draw;
mod drive;
mod emulator;
mod fio;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod hardware;
mod hosts;
mod job;
mod jobfile;
mod ladder;
mod limits;
mod link;
mod machine;
mod meta;
mod options;
mod place;
mod pressure;
mod process;
mod progress;
mod recorder;
mod relay;
mod results;
mod s3;
mod session;
mod sharing;
mod target;
mod threads;
mod tree;
mod volume;

pub use ceiling::{CeilingOptions, Layout, Subject, ceiling};
pub use compare::{CompareOptions, compare};
pub use draw::{Rendered, render, render_beside};
pub use emulator::Emulator;
pub use hardware::{Hardware, Survey, Surveyor};
pub use job::{Job, degraded_jobs, select_jobs};
pub use limits::{Access, Limits, short_time};
pub use meta::{MetaOptions, meta};
pub use options::{ClusterOptions, Common, FioOptions, Named};
pub use process::Stop;
pub use relay::start as start_relay;
pub use results::{Buffer, Durability, Environment, Link, Results, Row, Stats};
pub use s3::{Address, Endpoint, Keys, S3Options, s3};
pub use sharing::{SharingOptions, sharing};

#[doc(hidden)]
pub mod for_tests {
    //! Internals for the integration tests.
    pub use crate::buffer::Buffers;
    pub use crate::draw::terminal;
    pub use crate::fio::{Fio, parse};
    pub use crate::job::{add_settled_read, embedded};
    pub use crate::ladder::Ladder;
    pub use crate::session::Session;
    pub use crate::target::Target;
}
