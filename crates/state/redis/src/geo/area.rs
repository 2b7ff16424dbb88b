//! The area of a search, and the ranges of scores that cover it.

use std::f64::consts::FRAC_PI_2;
use std::ops::Range;

use libm::{asin, cos, sin};

use super::point::{
    DEGREE, EARTH_RADIUS_METERS, LATITUDE, LONGITUDE, Point, STEP_BITS, interleave,
};

/// The number of cells that may cover a square. More cells fit better, but each costs a seek.
const CELLS_PER_SQUARE: u64 = 16;
/// The number of cells that may cover an area, however narrow it is.
const CELLS_MAX: u64 = 1_024;
/// Widens the bounds of an area by more than any rounding error.
const MARGIN_DEGREES: f64 = 1e-6;
/// Above this sine, the arcsine is too sensitive to rounding for the margin.
const SINE_MAX: f64 = 0.999;

/// A shape around a position.
#[derive(Debug, Clone, Copy)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) shape: Shape,
}

/// A shape, in meters.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    Circle {
        radius: f64,
    },
    /// The width is measured at the latitude of each member.
    Box {
        width: f64,
        height: f64,
    },
}

/// The first and the last step of a part of an axis.
type Steps = [u64; 2];

impl Area {
    /// The distance of a point from the center, if the point is in the area.
    pub(super) fn meters_to(self, point: Point) -> Option<f64> {
        let meters = self.center.meters_to(point);
        let is_inside = match self.shape {
            Shape::Circle { radius } => meters <= radius,
            Shape::Box { width, height } => {
                let corner = Point { latitude: point.latitude, ..self.center };
                corner.meters_to(self.center) <= height / 2.0
                    && point.meters_to(corner) <= width / 2.0
            }
        };
        is_inside.then_some(meters)
    }

    /// Disjoint ranges of scores, in ascending order, that include every point of the area.
    ///
    /// An aligned square of 2^n by 2^n steps is one range of scores. The cover consists of the
    /// smallest such cells of which few enough span the area's bounding box.
    pub(super) fn cover(self) -> Vec<Range<u64>> {
        let (columns, rows) = self.bounds();
        let count = |[first, last]: Steps, shift: u32| (last >> shift) - (first >> shift) + 1;
        let width = |shift| columns.iter().map(|steps| count(*steps, shift)).sum::<u64>();
        let height = |shift| count(rows, shift);
        let squares = width(0).max(height(0)) / width(0).min(height(0));
        let cells_max = (squares * CELLS_PER_SQUARE).min(CELLS_MAX);
        let shift = (0..STEP_BITS).find(|shift| width(*shift) * height(*shift) <= cells_max);
        let shift = shift.unwrap_or(STEP_BITS);

        let cells = |[first, last]: Steps| first >> shift..=last >> shift;
        let column = |x| cells(rows).map(move |y| interleave(x << shift, y << shift));
        let mut starts: Vec<_> = columns.into_iter().flat_map(cells).flat_map(column).collect();
        starts.sort_unstable();
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for start in starts {
            let end = start + (1 << (2 * shift));
            match ranges.last_mut() {
                Some(last) if last.end >= start => last.end = end,
                _ => ranges.push(start..end),
            }
        }
        ranges
    }

    /// The longitudes of the bounding box, in two parts if it crosses the antimeridian, and its
    /// latitudes.
    fn bounds(self) -> (Vec<Steps>, Steps) {
        let Point { longitude, latitude } = self.center;
        let (east, north) = self.reach();
        let degrees = |radians| radians / DEGREE + MARGIN_DEGREES;
        let around = |center: f64, reach: f64| [center - reach, center + reach];
        let columns = match east.map(|east| around(longitude, degrees(east))) {
            None => vec![[-180.0, 180.0]],
            Some([west, east]) if west <= -180.0 => vec![[-180.0, east], [west + 360.0, 180.0]],
            Some([west, east]) if east >= 180.0 => vec![[-180.0, east - 360.0], [west, 180.0]],
            Some(ends) => vec![ends],
        };
        let columns = columns.into_iter().map(|ends| ends.map(|end| LONGITUDE.step(end))).collect();
        (columns, around(latitude, degrees(north)).map(|end| LATITUDE.step(end)))
    }

    /// How far the area extends from its center in longitude and in latitude, in radians. The
    /// former is `None` if the area may include every longitude.
    fn reach(self) -> (Option<f64>, f64) {
        let latitude = self.center.latitude.abs() * DEGREE;
        let widened = |angle: f64, latitude: f64| {
            let sine = sin(angle.min(FRAC_PI_2)) / cos(latitude);
            (sine < SINE_MAX).then(|| asin(sine))
        };
        match self.shape {
            Shape::Circle { radius } => {
                let angle = radius / EARTH_RADIUS_METERS;
                (widened(angle, latitude), angle)
            }
            Shape::Box { width, height } => {
                let north = height / 2.0 / EARTH_RADIUS_METERS;
                // A box spans the most longitudes at the edge that is nearer to a pole.
                let edge = (latitude + north).min(LATITUDE.degrees_max * DEGREE);
                (widened(width / 4.0 / EARTH_RADIUS_METERS, edge).map(|half| 2.0 * half), north)
            }
        }
    }
}
