//! The checksums of consecutive blocks.
//!
//! A large buffer is rarely in the processor's cache, and fetching it takes longer than its checksum. The x86-64 routine therefore
//! checksums four blocks side by side, and prefetches later ones between the same instructions. A library call per block can do neither.

use super::crc32c;
use crate::units::BLOCK;
use std::ops::Range;

/// Ranges that are multiples of this size are the fastest.
pub const GROUP_BYTES: usize = 4 * BLOCK;
const PREFETCH_DISTANCE: usize = 2 * GROUP_BYTES;

type Group = [u8; GROUP_BYTES];

/// One CRC32C per block of `buffer[range]`. It prefetches the part of `buffer` that follows, for the caller's next read or write.
pub fn block_crcs_in(buffer: &[u8], range: Range<usize>) -> impl Iterator<Item = u32> {
    let mut ahead = buffer.get(range.start + PREFETCH_DISTANCE..).unwrap_or_default().as_chunks().0.iter();
    let (groups, rest) = buffer[range].as_chunks();
    groups.iter().flat_map(move |group| of_group(group, ahead.next().unwrap_or(group))).chain(rest.chunks(BLOCK).map(crc32c))
}

#[cfg_attr(not(target_arch = "x86_64"), expect(unused_variables, reason = "only x86-64 prefetches"))]
fn of_group(group: &Group, ahead: &Group) -> [u32; 4] {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") {
        let [mut a, mut b, mut c, mut d] = [u64::from(u32::MAX); 4];
        // SAFETY: the processor has the instructions. They read only the two groups, because `at + skip + 8` never exceeds a block.
        // It is assembly so that unoptimised builds are as fast.
        unsafe {
            std::arch::asm!(
                "2:",
                ".irp number, 0, 1, 2, 3",
                r"prefetcht1 [{ahead} + {at} + \number * {block}]",
                ".endr",
                ".irp skip, 0, 8, 16, 24, 32, 40, 48, 56",
                r"crc32 {a}, qword ptr [{group} + {at} + \skip]",
                r"crc32 {b}, qword ptr [{group} + {at} + \skip + {block}]",
                r"crc32 {c}, qword ptr [{group} + {at} + \skip + 2 * {block}]",
                r"crc32 {d}, qword ptr [{group} + {at} + \skip + 3 * {block}]",
                ".endr",
                "add {at}, 64",
                "cmp {at}, {block}",
                "jb 2b",
                group = in(reg) group.as_ptr(),
                ahead = in(reg) ahead.as_ptr(),
                at = inout(reg) 0usize => _,
                a = inout(reg) a,
                b = inout(reg) b,
                c = inout(reg) c,
                d = inout(reg) d,
                block = const BLOCK,
                options(nostack, readonly),
            );
        }
        return [!a as u32, !b as u32, !c as u32, !d as u32];
    }

    std::array::from_fn(|number| crc32c(&group[number * BLOCK..][..BLOCK]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_range_has_the_checksums_of_the_library() {
        let buffer: Vec<u8> = (0..18 * BLOCK as u32).map(|at| crc32c(&at.to_le_bytes()) as u8).collect();
        for start in [0, 1, BLOCK, GROUP_BYTES + 7, buffer.len()] {
            for end in (start..=buffer.len()).step_by(BLOCK / 2).chain([buffer.len()]) {
                assert!(block_crcs_in(&buffer, start..end).eq(buffer[start..end].chunks(BLOCK).map(crc32c)), "{start}..{end}");
            }
        }
    }
}
