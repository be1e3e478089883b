//! The MD5 block function of RFC 1321 for eight messages, one per 32-bit lane.
//!
//! Each step depends on the result `b` of the step before, so the speed is set by the instructions that follow `b`. The steps are
//! assembly, because a compiler may reorder additions onto that path.

use std::arch::asm;
use std::arch::x86_64::{__m256i, _mm256_add_epi32, _mm256_setzero_si256};
use std::mem::transmute;

pub const LANES: usize = 8;

/// Entry `i` is the integer part of `abs(sin(i + 1)) * 2^32`.
static SINES: [u32; 64] = [
    0xd76aa478, 0xe8c7b756, 0x242070db, 0xc1bdceee, 0xf57c0faf, 0x4787c62a, 0xa8304613, 0xfd469501, 0x698098d8, 0x8b44f7af, 0xffff5bb1,
    0x895cd7be, 0x6b901122, 0xfd987193, 0xa679438e, 0x49b40821, 0xf61e2562, 0xc040b340, 0x265e5a51, 0xe9b6c7aa, 0xd62f105d, 0x02441453,
    0xd8a1e681, 0xe7d3fbc8, 0x21e1cde6, 0xc33707d6, 0xf4d50d87, 0x455a14ed, 0xa9e3e905, 0xfcefa3f8, 0x676f02d9, 0x8d2a4c8a, 0xfffa3942,
    0x8771f681, 0x6d9d6122, 0xfde5380c, 0xa4beea44, 0x4bdecfa9, 0xf6bb4b60, 0xbebfbc70, 0x289b7ec6, 0xeaa127fa, 0xd4ef3085, 0x04881d05,
    0xd9d4d039, 0xe6db99e5, 0x1fa27cf8, 0xc4ac5665, 0xf4292244, 0x432aff97, 0xab9423a7, 0xfc93a039, 0x655b59c3, 0x8f0ccc92, 0xffeff47d,
    0x85845dd1, 0x6fa87e4f, 0xfe2ce6e0, 0xa3014314, 0x4e0811a1, 0xf7537e82, 0xbd3af235, 0x2ad7d2bb, 0xeb86d391,
];

/// Step `$i`: `a = b + rotate_left(a + word + sine + mix(b, c, d), shift)`. The `$mix` instructions leave their last term in `t`.
macro_rules! step {
    ($words:ident, $word:expr, $i:expr, $shift:literal, $a:ident $b:ident $c:ident $d:ident, [$($mix:literal),*]) => {
        // SAFETY: the CPU has AVX2, and the only memory read is entry `$i`, below 64, of `SINES`.
        unsafe {
            asm!(
                "vpbroadcastd {t}, dword ptr [{sines} + {offset}]",
                "vpaddd {t}, {t}, {word}",
                "vpaddd {a}, {a}, {t}",
                $($mix,)*
                "vpaddd {a}, {a}, {t}",
                "vpslld {t}, {a}, {left}",
                "vpsrld {a}, {a}, {right}",
                "vpor {a}, {a}, {t}",
                "vpaddd {a}, {a}, {b}",
                a = inout(ymm_reg) $a, b = in(ymm_reg) $b, c = in(ymm_reg) $c, d = in(ymm_reg) $d, t = out(ymm_reg) _,
                word = in(ymm_reg) $words[const { ($word.0 * $i + $word.1) % 16 }],
                sines = in(reg) &raw const SINES, offset = const size_of::<u32>() * $i, left = const $shift, right = const 32 - $shift,
                options(pure, readonly, nostack, preserves_flags),
            );
        }
    };
}

/// Sixteen steps, in four groups that begin at `$i`. Step `i` takes the word `($word.0 * i + $word.1) % 16`.
macro_rules! round {
    ($words:ident $a:ident $b:ident $c:ident $d:ident, steps [$($i:literal)*], word $word:expr,
     shifts [$s0:literal $s1:literal $s2:literal $s3:literal], $mix:tt) => {$(
        step!($words, $word, $i, $s0, $a $b $c $d, $mix);
        step!($words, $word, $i + 1, $s1, $d $a $b $c, $mix);
        step!($words, $word, $i + 2, $s2, $c $d $a $b, $mix);
        step!($words, $word, $i + 3, $s3, $b $c $d $a, $mix);
    )*};
}

/// Returns the states after `messages`, which must have the same number of whole blocks.
#[target_feature(enable = "avx2")]
pub fn compress(states: [[u32; 4]; LANES], messages: [&[u8]; LANES]) -> [[u32; 4]; LANES] {
    let bytes = messages[0].len();
    assert!(bytes.is_multiple_of(64) && messages.iter().all(|message| message.len() == bytes));

    let starts = messages.map(<[u8]>::as_ptr);
    // SAFETY: both types are 128 bytes of integers.
    let [mut a, mut b, mut c, mut d] = unsafe { transmute::<[[u32; LANES]; 4], [__m256i; 4]>(transpose(states)) };
    let mut words = [_mm256_setzero_si256(); 16];

    for block in (0..bytes).step_by(64) {
        for (quarter, words) in words.as_chunks_mut().0.iter_mut().enumerate() {
            // SAFETY: every message has 64 bytes from `block` on.
            *words = unsafe { load_words(&starts, block + 16 * quarter) };
        }
        let before = [a, b, c, d];

        round!(words a b c d, steps [0 4 8 12], word (1, 0), shifts [7 12 17 22],
            ["vpxor {t}, {c}, {d}", "vpand {t}, {t}, {b}", "vpxor {t}, {t}, {d}"]);
        // The terms `c & !d` and `b & d` share no bit, so they can be added one at a time.
        round!(words a b c d, steps [16 20 24 28], word (5, 1), shifts [5 9 14 20],
            ["vpandn {t}, {d}, {c}", "vpaddd {a}, {a}, {t}", "vpand {t}, {b}, {d}"]);
        round!(words a b c d, steps [32 36 40 44], word (3, 5), shifts [4 11 16 23],
            ["vpxor {t}, {c}, {d}", "vpxor {t}, {t}, {b}"]);
        round!(words a b c d, steps [48 52 56 60], word (7, 0), shifts [6 10 15 21],
            ["vpcmpeqd {t}, {t}, {t}", "vpxor {t}, {t}, {d}", "vpor {t}, {t}, {b}", "vpxor {t}, {t}, {c}"]);

        (a, b) = (_mm256_add_epi32(a, before[0]), _mm256_add_epi32(b, before[1]));
        (c, d) = (_mm256_add_epi32(c, before[2]), _mm256_add_epi32(d, before[3]));
    }

    // SAFETY: both types are 128 bytes of integers.
    transpose(unsafe { transmute::<[__m256i; 4], [[u32; LANES]; 4]>([a, b, c, d]) })
}

fn transpose<const ROWS: usize, const COLUMNS: usize>(rows: [[u32; COLUMNS]; ROWS]) -> [[u32; ROWS]; COLUMNS] {
    std::array::from_fn(|column| rows.map(|row| row[column]))
}

/// Four consecutive words of every message. Vector `i` holds word `i` of all lanes.
///
/// # Safety
/// Each pointer must be valid for 16 bytes at `offset`.
#[inline]
#[target_feature(enable = "avx2")]
unsafe fn load_words(starts: &[*const u8; LANES], offset: usize) -> [__m256i; 4] {
    let (w0, w1, w2, w3);
    // SAFETY: the loads are unaligned, and the caller vouches for their addresses.
    unsafe {
        asm!(
            "vmovdqu {w0:x}, [{0} + {offset}]",
            "vinserti128 {w0}, {w0}, [{4} + {offset}], 1",
            "vmovdqu {w1:x}, [{1} + {offset}]",
            "vinserti128 {w1}, {w1}, [{5} + {offset}], 1",
            "vmovdqu {w2:x}, [{2} + {offset}]",
            "vinserti128 {w2}, {w2}, [{6} + {offset}], 1",
            "vmovdqu {w3:x}, [{3} + {offset}]",
            "vinserti128 {w3}, {w3}, [{7} + {offset}], 1",
            "vpunpckldq {t0}, {w0}, {w1}",
            "vpunpckhdq {t1}, {w0}, {w1}",
            "vpunpckldq {w1}, {w2}, {w3}",
            "vpunpckhdq {w3}, {w2}, {w3}",
            "vpunpcklqdq {w0}, {t0}, {w1}",
            "vpunpckhqdq {w1}, {t0}, {w1}",
            "vpunpcklqdq {w2}, {t1}, {w3}",
            "vpunpckhqdq {w3}, {t1}, {w3}",
            in(reg) starts[0], in(reg) starts[1], in(reg) starts[2], in(reg) starts[3],
            in(reg) starts[4], in(reg) starts[5], in(reg) starts[6], in(reg) starts[7],
            offset = in(reg) offset, t0 = out(ymm_reg) _, t1 = out(ymm_reg) _,
            w0 = out(ymm_reg) w0, w1 = out(ymm_reg) w1, w2 = out(ymm_reg) w2, w3 = out(ymm_reg) w3,
            options(pure, readonly, nostack, preserves_flags),
        );
    }
    [w0, w1, w2, w3]
}
