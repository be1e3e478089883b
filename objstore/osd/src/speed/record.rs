//! The file `log/speeds`: the last figures of an OSD's disk. A damaged file counts as absent.
//!
//! ```text
//!  off size
//!    0    8  "HfSpeeds"
//!    8    4  version
//!   12    4  CRC32C from byte 16 on
//!   16    8  measured, wall nanoseconds
//!   24    8  streaming writes, bytes per second
//!   32    8  streaming reads, bytes per second
//!   40    8  random reads per second
//!   48    8  one read, nanoseconds
//!   56    8  one write, nanoseconds
//!   64    8  one durable write, nanoseconds
//!   72    8  the same beside the node's metadata log, or zero
//!   80    8  round trip to the nearest other node, or zero
//! ```

use crate::log::format::{Bad, Fields};
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::clock::WallNs;
use std::time::Duration;

pub(crate) const FILE: &str = "speeds";
const MAGIC: [u8; 8] = *b"HfSpeeds";
const VERSION: u32 = 1;
const BYTES: usize = 88;

/// The times are medians of 4 KiB requests, one at a time. Writes are sequential, as those of a log are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Speeds {
    pub measured_ns: WallNs,
    pub write_bytes_per_second: u64,
    pub read_bytes_per_second: u64,
    /// Random reads of 4 KiB, with 32 in flight.
    pub reads_per_second: u64,
    pub read: Duration,
    pub write: Duration,
    pub durable_write: Duration,
    pub node: NodeTimes,
}

/// The parts of a metadata commit. The node measures them together with its disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeTimes {
    /// A durable write on the disk of the metadata log.
    pub log_write: Option<Duration>,
    /// To the nearest other node.
    pub round_trip: Option<Duration>,
}

impl Speeds {
    pub fn encode(&self) -> Vec<u8> {
        let NodeTimes { log_write, round_trip } = self.node;
        let counts = [self.measured_ns, self.write_bytes_per_second, self.read_bytes_per_second, self.reads_per_second];
        let times = [self.read, self.write, self.durable_write, log_write.unwrap_or_default(), round_trip.unwrap_or_default()];

        let fields = counts.into_iter().chain(times.map(|time| time.as_nanos() as u64));
        let body = Vec::from_iter(fields.flat_map(u64::to_le_bytes));
        [&MAGIC[..], &VERSION.to_le_bytes(), &crc32c(&body).to_le_bytes(), &body].concat()
    }

    pub fn decode(bytes: &[u8]) -> Result<Speeds, Bad> {
        let raw = bytes.get(..BYTES).ok_or(Bad::Short)?;
        let mut fields = Fields(raw);
        if fields.take::<8>() != MAGIC {
            return Err(Bad::Foreign);
        }

        let (version, crc) = (fields.u32(), fields.u32());
        if version > VERSION {
            return Err(Bad::Newer(version));
        }
        if crc != crc32c(&raw[16..]) {
            return Err(Bad::Checksum);
        }

        let [measured_ns, write_bytes_per_second, read_bytes_per_second, reads_per_second] = std::array::from_fn(|_| fields.u64());
        let [read, write, durable_write, log_write, round_trip] = std::array::from_fn(|_| Duration::from_nanos(fields.u64()));
        let known = |time: Duration| Some(time).filter(|time| !time.is_zero());
        let node = NodeTimes { log_write: known(log_write), round_trip: known(round_trip) };
        Ok(Speeds { measured_ns, write_bytes_per_second, read_bytes_per_second, reads_per_second, read, write, durable_write, node })
    }
}
