//! The `math` library, which uses `libm` because system libraries differ in the last bit.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn, Val, runtime_error};

use crate::tables::{self, TableRef};
use crate::{arithmetic, dialect, frame, globals, meter, number};

const FUNCTIONS: &[(&str, RustFn)] = &[
    ("abs", |lua| unary(lua, f64::abs)),
    ("acos", |lua| unary(lua, libm::acos)),
    ("asin", |lua| unary(lua, libm::asin)),
    ("atan", |lua| unary(lua, libm::atan)),
    ("atan2", |lua| binary(lua, libm::atan2)),
    ("ceil", |lua| unary(lua, libm::ceil)),
    ("cos", |lua| unary(lua, libm::cos)),
    ("cosh", |lua| unary(lua, libm::cosh)),
    ("deg", |lua| unary(lua, |angle| angle / RADIANS_PER_DEGREE)),
    ("exp", |lua| unary(lua, libm::exp)),
    ("floor", |lua| unary(lua, libm::floor)),
    ("fmod", |lua| binary(lua, libm::fmod)),
    ("frexp", frexp),
    ("ldexp", |lua| binary(lua, ldexp)),
    ("log", |lua| unary(lua, libm::log)),
    ("log10", |lua| unary(lua, libm::log10)),
    ("max", |lua| extreme(lua, f64::gt)),
    ("min", |lua| extreme(lua, f64::lt)),
    ("mod", |lua| binary(lua, libm::fmod)),
    ("modf", modf),
    ("pow", |lua| binary(lua, power)),
    ("rad", |lua| unary(lua, |angle| angle * RADIANS_PER_DEGREE)),
    ("random", random),
    ("randomseed", randomseed),
    ("sin", |lua| unary(lua, libm::sin)),
    ("sinh", |lua| unary(lua, libm::sinh)),
    ("sqrt", |lua| unary(lua, libm::sqrt)),
    ("tan", |lua| unary(lua, libm::tan)),
    ("tanh", |lua| unary(lua, libm::tanh)),
];

const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

pub(crate) fn open(lua: &mut LuaState) -> LuaResult<TableRef> {
    let library = globals::library(lua, FUNCTIONS)?;
    tables::set_field(lua, library, "pi", Val::Num(std::f64::consts::PI))?;
    tables::set_field(lua, library, "huge", Val::Num(f64::INFINITY))?;
    Ok(library)
}

fn unary(lua: &mut LuaState, function: fn(f64) -> f64) -> LuaResult<u32> {
    frame::finish_number(lua, function(frame::number(lua, 1)?))
}

fn binary(lua: &mut LuaState, function: fn(f64, f64) -> f64) -> LuaResult<u32> {
    meter::charge(1)?;
    frame::finish_number(lua, function(frame::number(lua, 1)?, frame::number(lua, 2)?))
}

fn extreme(lua: &mut LuaState, is_better: fn(&f64, &f64) -> bool) -> LuaResult<u32> {
    let mut best = frame::number(lua, 1)?;
    for index in 2..=frame::count(lua) {
        let candidate = frame::number(lua, index)?;
        if is_better(&candidate, &best) {
            best = candidate;
        }
    }
    frame::finish_number(lua, best)
}

fn power(base: f64, exponent: f64) -> f64 {
    arithmetic::power(dialect::current(), base, exponent)
}

fn frexp(lua: &mut LuaState) -> LuaResult<u32> {
    let (mantissa, exponent) = libm::frexp(frame::number(lua, 1)?);
    frame::finish(lua, &[Val::Num(mantissa), Val::Num(exponent.into())])
}

fn ldexp(mantissa: f64, exponent: f64) -> f64 {
    let exponent = number::truncate(exponent.clamp(-1e5, 1e5));
    libm::ldexp(mantissa, i32::try_from(exponent).unwrap_or(0))
}

fn modf(lua: &mut LuaState) -> LuaResult<u32> {
    let (fraction, whole) = libm::modf(frame::number(lua, 1)?);
    frame::finish(lua, &[Val::Num(whole), Val::Num(fraction)])
}

/// Seeds the generator for a call, so that neighboring seeds give unrelated sequences.
pub(crate) fn seed(lua: &mut LuaState, seed: u64) {
    let mix = |state: u64| (state ^ (state >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    lua.rng_state = mix(mix(seed)) >> 16;
}

/// The generator is POSIX's `lrand48`, so an explicit seed gives the same sequence as in Redis.
fn randomseed(lua: &mut LuaState) -> LuaResult<u32> {
    lua.rng_state = (frame::integer(lua, 1)?.cast_unsigned() << 16) | 0x330e;
    Ok(0)
}

fn random(lua: &mut LuaState) -> LuaResult<u32> {
    const RANGE: u64 = (1 << 31) - 1;
    lua.rng_state = lua.rng_state.wrapping_mul(0x5_deec_e66d).wrapping_add(11) % (1 << 48);
    let fraction = ((lua.rng_state >> 17) % RANGE) as f64 / RANGE as f64;
    let (low, high) = match frame::count(lua) {
        0 => return frame::finish_number(lua, fraction),
        1 => (1, frame::integer(lua, 1)?),
        2 => (frame::integer(lua, 1)?, frame::integer(lua, 2)?),
        _ => return Err(runtime_error("wrong number of arguments")),
    };
    if low > high {
        return Err(lua.arg_error(frame::count(lua), "interval is empty"));
    }
    let (low, high) = (low as f64, high as f64);
    frame::finish_number(lua, libm::floor(fraction * (high - low + 1.0)) + low)
}
