//! The MD5 digests of message bodies, which RocketMQ's SDKs require of every delivery.
//!
//! Each step of MD5 depends on the one before, so one body cannot use the processor's vectors. The bodies of one
//! response are independent: with AVX2, eight are hashed side by side.

use md5::{Digest as _, Md5};

use crate::request::Delivered;

type Digest = [u8; 16];

/// Computes the missing digests of one response together.
pub fn add_body_digests(messages: &mut [Delivered]) {
    if messages.len() < 2 {
        return;
    }
    let mut missing = Vec::from_iter(messages.iter_mut().filter(|of| of.body_md5.is_none()));
    missing.sort_by_key(|of| of.message.body.len());
    for similar in missing.chunks_mut(LANES) {
        let bodies = std::array::from_fn(|lane| similar.get(lane).map_or(&[][..], |of| &of.message.body));
        // Otherwise each gets its digest when it is written.
        let Some(digests) = side_by_side(bodies) else { continue };
        similar.iter_mut().zip(digests).for_each(|(of, digest)| of.body_md5 = Some(upper_hex(digest)));
    }
}

pub(super) fn md5_upper_hex(body: &[u8]) -> String {
    upper_hex(Md5::digest(body).into())
}

fn upper_hex(digest: Digest) -> String {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    let mut text = String::with_capacity(digest.len() * 2);
    for byte in digest {
        text.push(char::from(DIGITS[usize::from(byte >> 4)]));
        text.push(char::from(DIGITS[usize::from(byte & 15)]));
    }
    text
}

const LANES: usize = 8;

/// `None` if hashing them one by one is faster.
#[cfg(target_arch = "x86_64")]
fn side_by_side(bodies: [&[u8]; LANES]) -> Option<[Digest; LANES]> {
    // All lanes run until the longest body ends, at about half the speed of a single hash.
    let lengths = bodies.map(<[u8]>::len);
    let longest = lengths.into_iter().max()?;
    // Unoptimised vector code is slow, so a debug build uses it only for short bodies.
    let is_faster = lengths.iter().sum::<usize>() > 2 * longest && !(cfg!(debug_assertions) && longest > 512);
    // SAFETY: the processor has AVX2.
    (is_faster && is_x86_feature_detected!("avx2")).then(|| unsafe { avx2::digests(bodies) })
}

#[cfg(not(target_arch = "x86_64"))]
fn side_by_side(_: [&[u8]; LANES]) -> Option<[Digest; LANES]> {
    None
}

/// RFC 1321, with one body in each 32-bit lane.
#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::{
        __m256i, _mm256_add_epi32 as add, _mm256_and_si256 as and, _mm256_andnot_si256 as and_not,
        _mm256_or_si256 as or, _mm256_set1_epi32 as splat, _mm256_setr_epi32, _mm256_slli_epi32,
        _mm256_srli_epi32, _mm256_xor_si256 as xor,
    };

    use super::{Digest, LANES};

    const BLOCK_BYTES: usize = 64;
    const INITIAL: [u32; 4] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];
    const SINES: [u32; 64] = [
        0xd76a_a478,
        0xe8c7_b756,
        0x2420_70db,
        0xc1bd_ceee,
        0xf57c_0faf,
        0x4787_c62a,
        0xa830_4613,
        0xfd46_9501,
        0x6980_98d8,
        0x8b44_f7af,
        0xffff_5bb1,
        0x895c_d7be,
        0x6b90_1122,
        0xfd98_7193,
        0xa679_438e,
        0x49b4_0821,
        0xf61e_2562,
        0xc040_b340,
        0x265e_5a51,
        0xe9b6_c7aa,
        0xd62f_105d,
        0x0244_1453,
        0xd8a1_e681,
        0xe7d3_fbc8,
        0x21e1_cde6,
        0xc337_07d6,
        0xf4d5_0d87,
        0x455a_14ed,
        0xa9e3_e905,
        0xfcef_a3f8,
        0x676f_02d9,
        0x8d2a_4c8a,
        0xfffa_3942,
        0x8771_f681,
        0x6d9d_6122,
        0xfde5_380c,
        0xa4be_ea44,
        0x4bde_cfa9,
        0xf6bb_4b60,
        0xbebf_bc70,
        0x289b_7ec6,
        0xeaa1_27fa,
        0xd4ef_3085,
        0x0488_1d05,
        0xd9d4_d039,
        0xe6db_99e5,
        0x1fa2_7cf8,
        0xc4ac_5665,
        0xf429_2244,
        0x432a_ff97,
        0xab94_23a7,
        0xfc93_a039,
        0x655b_59c3,
        0x8f0c_cc92,
        0xffef_f47d,
        0x8584_5dd1,
        0x6fa8_7e4f,
        0xfe2c_e6e0,
        0xa301_4314,
        0x4e08_11a1,
        0xf753_7e82,
        0xbd3a_f235,
        0x2ad7_d2bb,
        0xeb86_d391,
    ];

    type Block = [u8; BLOCK_BYTES];

    /// A body with its padding.
    struct Padded<'a> {
        whole: &'a [Block],
        tail: [Block; 2],
        blocks: usize,
    }

    impl<'a> Padded<'a> {
        fn new(body: &'a [u8]) -> Self {
            let (whole, rest) = body.as_chunks();
            let tail_blocks = (rest.len() + 1 + size_of::<u64>()).div_ceil(BLOCK_BYTES);
            let mut tail = [[0; BLOCK_BYTES]; 2];
            tail[0][..rest.len()].copy_from_slice(rest);
            tail[0][rest.len()] = 0x80;
            let bits = body.len() as u64 * 8;
            tail[tail_blocks - 1][BLOCK_BYTES - size_of::<u64>()..].copy_from_slice(&bits.to_le_bytes());
            Self { whole, tail, blocks: whole.len() + tail_blocks }
        }

        /// Any block once the body has ended.
        fn block(&self, number: usize) -> &Block {
            self.whole.get(number).unwrap_or_else(|| &self.tail[(number - self.whole.len()).min(1)])
        }
    }

    #[target_feature(enable = "avx2")]
    pub(super) fn digests(bodies: [&[u8]; LANES]) -> [Digest; LANES] {
        let bodies = bodies.map(Padded::new);
        let [a, b, c, d] = INITIAL.map(u32::cast_signed);
        let mut state = [splat(a), splat(b), splat(c), splat(d)];
        let mut digests = [Digest::default(); LANES];
        for number in 0..bodies.iter().map(|body| body.blocks).max().unwrap_or(0) {
            compress(&mut state, bodies.each_ref().map(|body| body.block(number)));
            for lane in (0..LANES).filter(|&lane| bodies[lane].blocks == number + 1) {
                // SAFETY: both types have the same size, and any bits are valid in both.
                let words = unsafe { std::mem::transmute::<[__m256i; 4], [[[u8; 4]; LANES]; 4]>(state) };
                digests[lane].copy_from_slice(words.map(|word| word[lane]).as_flattened());
            }
        }
        digests
    }

    #[target_feature(enable = "avx2")]
    fn compress(state: &mut [__m256i; 4], blocks: [&Block; LANES]) {
        let mut words = [splat(0); 16];
        for (number, word) in words.iter_mut().enumerate() {
            let of = |lane: usize| i32::from_le_bytes(blocks[lane].as_chunks().0[number]);
            *word = _mm256_setr_epi32(of(0), of(1), of(2), of(3), of(4), of(5), of(6), of(7));
        }
        let [mut a, mut b, mut c, mut d] = *state;
        let mut step = 0;
        // A shift must be a constant.
        macro_rules! round {
            ($mix:expr, $word:expr, $($shift:literal),*) => {
                for _ in 0..4 {
                    $(
                        let input = add(words[$word % 16], splat(SINES[step].cast_signed()));
                        let sum = add(add(a, input), $mix);
                        let rotated = or(_mm256_slli_epi32::<$shift>(sum), _mm256_srli_epi32::<{ 32 - $shift }>(sum));
                        (a, b, c, d) = (d, add(b, rotated), b, c);
                        step += 1;
                    )*
                }
            };
        }
        round!(xor(d, and(b, xor(c, d))), step, 7, 12, 17, 22);
        round!(or(and(b, d), and_not(d, c)), 5 * step + 1, 5, 9, 14, 20);
        round!(xor(b, xor(c, d)), 3 * step + 5, 4, 11, 16, 23);
        round!(xor(c, or(b, xor(d, splat(-1)))), 7 * step, 6, 10, 15, 21);
        *state = [add(state[0], a), add(state[1], b), add(state[2], c), add(state[3], d)];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_of_every_length_have_the_same_digest_side_by_side() {
        let bytes =
            Vec::from_iter((0..2_000u32).map(|number| (number.wrapping_mul(2_654_435_761) >> 24) as u8));
        for length in 0..250 {
            // Lanes end in different blocks, and one is empty.
            let bodies =
                std::array::from_fn(|lane| &bytes[lane..][..(length + 37 * lane) * usize::from(lane != 3)]);
            let digests = side_by_side(bodies);
            #[cfg(target_arch = "x86_64")]
            assert_eq!(digests.is_some(), is_x86_feature_detected!("avx2"));
            for (body, digest) in bodies.into_iter().zip(digests.into_iter().flatten()) {
                assert_eq!(upper_hex(digest), md5_upper_hex(body), "{} bytes", body.len());
            }
        }
    }

    #[test]
    fn a_body_much_longer_than_the_others_is_hashed_alone() {
        let (long, short) = ([0; 500], [0; 50]);
        assert_eq!(
            side_by_side(std::array::from_fn(|lane| if lane == 0 { &long[..] } else { &short })),
            None
        );
    }
}
