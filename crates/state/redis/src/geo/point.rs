//! Positions, their scores, and the distances between them.
//!
//! Each axis is divided into 2^26 steps, and a score interleaves the bits of the two step numbers.
//! Trigonometry comes from `libm`, because the platform's functions can differ between replicas.

use std::f64::consts::PI;

use breccia_types::strings::StringRefusal;
use libm::{asin, cos, sin, sqrt};

use crate::arguments::Arguments;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::number::parse_double;
use crate::rows::{Outcome, reject};

/// The radius of the sphere on which Redis measures distances.
pub(super) const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
/// One degree, in radians.
pub(super) const DEGREE: f64 = PI / 180.0;
pub(super) const STEP_BITS: u32 = 26;
const STEPS: f64 = (1_u32 << STEP_BITS) as f64;

pub(super) const LONGITUDE: Axis = Axis { degrees_max: 180.0 };
/// Scores cover the latitudes of the Web Mercator projection.
pub(super) const LATITUDE: Axis = Axis { degrees_max: 85.051_128_78 };
/// Standard geohashes reach the poles.
const GEOHASH_LATITUDE: Axis = Axis { degrees_max: 90.0 };
const GEOHASH_DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// A position, in degrees.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    /// Parses the longitude at a position of the arguments, and the latitude after it.
    pub(super) fn parse(arguments: Arguments<'_>, at: usize) -> Outcome<Self> {
        let degrees = |at| parse_double(arguments.get(at)).ok_or(StringRefusal::NotAFloat);
        let (longitude, latitude) = (degrees(at)?, degrees(at + 1)?);
        if longitude.abs() > LONGITUDE.degrees_max || latitude.abs() > LATITUDE.degrees_max {
            let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
            return Err(ReplyError::Message(text).into());
        }
        Ok(Self { longitude, latitude })
    }

    /// The center of the cell that a score denotes. Any score yields a valid position.
    pub(super) fn from_score(score: f64) -> Self {
        let bits = truncate(score).cast_unsigned();
        Self {
            longitude: LONGITUDE.center(even_bits(bits >> 1)),
            latitude: LATITUDE.center(even_bits(bits)),
        }
    }

    pub(super) fn score(self) -> u64 {
        interleave(LONGITUDE.step(self.longitude), LATITUDE.step(self.latitude))
    }

    /// The standard geohash: ten digits, and a zero that pads it to the length that Redis returns.
    pub(super) fn geohash(self) -> Vec<u8> {
        let bits = interleave(LONGITUDE.step(self.longitude), GEOHASH_LATITUDE.step(self.latitude));
        let digit = |at: u32| GEOHASH_DIGITS.get((bits >> (2 * STEP_BITS - 5 * at) & 31) as usize);
        (1..=10).filter_map(digit).chain(b"0").copied().collect()
    }

    /// The great-circle distance, by the haversine formula.
    pub(super) fn meters_to(self, other: Self) -> f64 {
        let (from, to) = (self.latitude * DEGREE, other.latitude * DEGREE);
        let east = sin((other.longitude * DEGREE - self.longitude * DEGREE) / 2.0);
        if east == 0.0 {
            return EARTH_RADIUS_METERS * (to - from).abs();
        }
        let north = sin((to - from) / 2.0);
        let haversine = north * north + cos(from) * cos(to) * east * east;
        2.0 * EARTH_RADIUS_METERS * asin(sqrt(haversine.min(1.0)))
    }

    /// Appends the longitude and the latitude to a reply.
    pub(super) fn reply(self, reply: &mut Encoder) {
        reply.array(2);
        for degrees in [self.longitude, self.latitude] {
            let text = format!("{degrees:.17}");
            reply.formatted_double(text.trim_end_matches('0').trim_end_matches('.'));
        }
    }
}

/// The range of a coordinate, which is symmetric around zero.
#[derive(Debug, Clone, Copy)]
pub(super) struct Axis {
    pub(super) degrees_max: f64,
}

impl Axis {
    /// The step that contains a coordinate, or the nearest one. As in Redis, the upper end of the
    /// axis has an extra step of its own.
    pub(super) fn step(self, degrees: f64) -> u64 {
        let fraction = (degrees + self.degrees_max) / (2.0 * self.degrees_max);
        truncate(fraction.clamp(0.0, 1.0) * STEPS).cast_unsigned()
    }

    fn center(self, step: u64) -> f64 {
        let edge = |step: u64| step as f64 / STEPS * (2.0 * self.degrees_max) - self.degrees_max;
        ((edge(step) + edge(step + 1)) / 2.0).min(self.degrees_max)
    }
}

/// A unit of length. The default is the meter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unit {
    pub(super) meters: f64,
}

impl Default for Unit {
    fn default() -> Self {
        Self { meters: 1.0 }
    }
}

impl Unit {
    pub(super) fn parse(word: &[u8]) -> Outcome<Self> {
        let units = [("m", 1.0), ("km", 1_000.0), ("ft", 0.3048), ("mi", 1_609.34)];
        match units.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())) {
            Some((_, meters)) => Ok(Self { meters }),
            None => reject("ERR unsupported unit provided. please use M, KM, FT, MI"),
        }
    }

    /// Appends a distance to a reply, in this unit.
    pub(super) fn reply(self, reply: &mut Encoder, meters: f64) {
        reply.bulk(format!("{:.4}", meters / self.meters).as_bytes());
    }
}

/// The score of the cell with these step numbers.
pub(super) fn interleave(longitude: u64, latitude: u64) -> u64 {
    let spread = |step: u64| (0..=STEP_BITS).fold(0, |all, bit| all | (step & 1 << bit) << bit);
    spread(longitude) << 1 | spread(latitude)
}

fn even_bits(bits: u64) -> u64 {
    (0..32).fold(0, |all, bit| all | bits >> bit & 1 << bit)
}

/// The integer part of a number.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates on every platform")]
pub(super) const fn truncate(number: f64) -> i64 {
    number as i64
}
