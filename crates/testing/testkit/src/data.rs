//! Large test values that are cheap to generate even without optimization.

/// Pseudo-random bytes that do not compress. The same seed gives the same bytes.
pub fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    masked(seed, length, u64::MAX)
}

/// Pseudo-random ASCII, including control characters, which compresses by an eighth at most.
pub fn random_ascii(seed: u64, length: usize) -> String {
    String::from_utf8(masked(seed, length, 0x7f7f_7f7f_7f7f_7f7f)).expect("ASCII")
}

/// The output of SplitMix64, with only the bits of `mask`.
fn masked(mut state: u64, length: usize, mask: u64) -> Vec<u8> {
    let mut words = vec![[0; 8]; length.div_ceil(8)];
    for word in &mut words {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        *word = ((mixed ^ (mixed >> 31)) & mask).to_le_bytes();
    }
    let mut bytes = words.into_flattened();
    bytes.truncate(length);
    bytes
}
