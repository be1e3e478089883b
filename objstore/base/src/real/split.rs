//! Splits a write that is slightly over 1 MiB into two halves.
//!
//! A 1 MiB shard with its record header is such a write. A device with a 1 MiB transfer limit would cut it into a full request and a
//! tiny one. A volume that charges at least 256 KiB per request then loses a fifth of its bandwidth.
//!
//! Other devices get one write. Two concurrent writes to unwritten blocks make ext4 grow and shrink the file's extent tree each time.
//! Without a journal, the mount option `discard` then holds up every write for the discard of a tree block.

use crate::units::BLOCK;
use bytes::Bytes;

const TRANSFER_BYTES: usize = 1 << 20;
const TINY_BYTES: usize = 64 << 10;

/// The longest request of a device, if the kernel tells it.
#[derive(Clone, Copy)]
pub(super) struct RequestLimit(Option<usize>);

impl RequestLimit {
    pub fn of(device: u64) -> Self {
        Self(super::sys::queue_setting(device, "max_sectors_kb").map(|kib| kib << 10))
    }

    /// Whether the device takes such a write as one request. A limit just above 1 MiB is the kernel's default, and says nothing about the
    /// layers below it.
    pub fn takes_whole(self) -> bool {
        self.0.is_some_and(|limit| limit >= 2 * TRANSFER_BYTES)
    }

    /// The kernel refuses to split a call that must not wait, and io_uring repeats it on a worker. A cgroup's limit charges both attempts.
    pub fn needs_worker(self, bytes: usize) -> bool {
        self.0.is_some_and(|limit| bytes > limit)
    }
}

/// If `parts` should be two writes, keeps the first in `parts` and returns its length and the second.
pub(super) fn split_off_half(parts: &mut Vec<Bytes>) -> Option<(u64, Vec<Bytes>)> {
    let total: usize = parts.iter().map(Bytes::len).sum();
    if total <= TRANSFER_BYTES || total > TRANSFER_BYTES + TINY_BYTES {
        return None;
    }
    let first_bytes = total / 2 / BLOCK * BLOCK;
    let (mut keep, mut second) = (first_bytes, Vec::new());
    parts.retain_mut(|part| {
        if keep < part.len() {
            second.push(part.split_off(keep));
        }
        keep -= part.len();
        !part.is_empty()
    });
    Some((first_bytes as u64, second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_with_a_tiny_tail_is_split_and_no_byte_moves() {
        let part = |blocks: usize| Bytes::from_iter((0..blocks * BLOCK).map(|at| (at / BLOCK + blocks) as u8));
        assert_eq!(split_off_half(&mut vec![part(256)]), None);
        assert_eq!(split_off_half(&mut vec![part(2), part(1024)]), None);
        for whole in [vec![part(1), part(256)], vec![part(128), part(127), part(2)]] {
            let mut first = whole.clone();
            let (at, second) = split_off_half(&mut first).unwrap();
            assert_eq!((at, first.concat().len()), (512 << 10, 512 << 10));
            assert!([first, second].concat().concat() == whole.concat());
        }
    }
}
