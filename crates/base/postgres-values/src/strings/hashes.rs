//! `hashtext`, with which applications turn names into the keys of advisory locks.
//!
//! It is Bob Jenkins's lookup3, but PostgreSQL's start and last block differ from those of libraries.

use super::TEXT;
use crate::{Pattern, Routine, Value};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("hashtext", &[TEXT], Pattern::INT4, |call| {
        let [.., low] = hash(call.text(0)?.as_bytes(), 0);
        Ok(Value::Int(low.cast_signed().into()))
    }),
    Routine::scalar("hashtextextended", &[TEXT, Pattern::INT8], Pattern::INT8, |call| {
        let [_, high, low] = hash(call.text(0)?.as_bytes(), call.int(1)?);
        Ok(Value::Int(((u64::from(high) << u32::BITS) | u64::from(low)).cast_signed()))
    }),
];

const START: u32 = 0x9e37_79b9 + 3_923_095;

type State = [u32; 3];

fn hash(bytes: &[u8], seed: i64) -> State {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    let mut state = [START.wrapping_add(length); 3];
    if seed != 0 {
        let [low @ .., a, b, c, d] = seed.to_le_bytes();
        state = mix(add(state, [u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes(low), 0]));
    }
    let (blocks, rest) = bytes.as_chunks::<12>();
    let state = blocks.iter().fold(state, |state, block| mix(add(state, words(block))));
    let [a, b, c] = words(rest);
    let last = [14, 11, 25, 16, 4, 14, 24].into_iter();
    // Each step changes one word, and rotates the roles of all three.
    let [b, c, a] = last.fold(add(state, [a, b, c << 8]), |[a, b, c], bits| {
        [b, (c ^ b).wrapping_sub(b.rotate_left(bits)), a]
    });
    [a, b, c]
}

fn words(bytes: &[u8]) -> State {
    let byte = |index: usize| bytes.get(index).copied().unwrap_or_default();
    [0, 4, 8].map(|start| u32::from_le_bytes(std::array::from_fn(|index| byte(start + index))))
}

const fn add([a, b, c]: State, [x, y, z]: State) -> State {
    [a.wrapping_add(x), b.wrapping_add(y), c.wrapping_add(z)]
}

fn mix(state: State) -> State {
    [4, 6, 8, 16, 19, 4].into_iter().fold(state, |[a, b, c], bits| {
        [b, c.wrapping_add(b), a.wrapping_sub(c) ^ c.rotate_left(bits)]
    })
}
