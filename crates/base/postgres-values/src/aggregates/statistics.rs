//! The states of variances, correlations and regressions.

use serde::{Deserialize, Serialize};

use crate::numbers::floats::out_of_range;
use crate::value::float_bits;
use crate::{Aggregate, Call, Numeric, Result, Value, cast};

/// The exact sums of integers or decimals, and of their squares.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Squares {
    sum: Numeric,
    squares: Numeric,
}

impl Squares {
    pub(super) fn of(call: &Call<'_>) -> Result<Self> {
        let sum = cast::to_numeric(call.value(0)?)?;
        Ok(Self { squares: sum.times(&sum)?, sum })
    }

    pub(super) fn merge(&mut self, other: &Self) -> Result<()> {
        self.sum = self.sum.plus(&other.sum)?;
        self.squares = self.squares.plus(&other.squares)?;
        Ok(())
    }

    pub(super) fn finish(&self, aggregate: Aggregate, count: i64) -> Result<Value> {
        let Some(freedom) = degrees_of_freedom(aggregate, count) else {
            return Ok(Value::Null);
        };
        let count = Numeric::from(count);
        let spread = count.times(&self.squares)?.minus(&self.sum.times(&self.sum)?)?;
        if spread <= Numeric::ZERO {
            return Ok(Numeric::ZERO.into());
        }
        let variance = spread.divided_by(&count.times(&freedom.into())?)?;
        match aggregate {
            Aggregate::VarPop | Aggregate::VarSamp => Ok(variance.into()),
            _ => variance.sqrt_at(variance.scale()).map(Value::Numeric),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.sum.size_bytes() + self.squares.size_bytes()
    }
}

/// The sums of pairs of floats, and of the products of their deviations from the means.
///
/// Sums of plain squares would cancel. A single argument serves as both `x` and `y`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Moments {
    #[serde(with = "float_bits")]
    x: f64,
    #[serde(with = "float_bits")]
    y: f64,
    #[serde(with = "float_bits")]
    xx: f64,
    #[serde(with = "float_bits")]
    yy: f64,
    #[serde(with = "float_bits")]
    xy: f64,
    is_pair: bool,
}

impl Moments {
    pub(super) fn of(call: &Call<'_>) -> Result<Self> {
        let is_pair = call.values.len() > 1;
        // Adding zero removes the sign of a negative zero.
        let y = call.float(0)? + 0.0;
        let x = call.float(is_pair.into())? + 0.0;
        let xx = if x.is_finite() { 0.0 } else { f64::NAN };
        let yy = if y.is_finite() { 0.0 } else { f64::NAN };
        Ok(Self { x, y, xx, yy, xy: xx + yy, is_pair })
    }

    /// Applies the update of Youngs and Cramer, generalized to several new rows.
    pub(super) fn merge(&mut self, count: i64, other: &Self, other_count: i64) -> Result<()> {
        let old = count as f64;
        let new = other_count as f64;
        let total = old + new;
        self.x += other.x;
        self.y += other.y;
        let dx = other.x * total - self.x * new;
        let dy = other.y * total - self.y * new;
        let divisor = total * old * new;
        // The two forms round differently, and each reproduces PostgreSQL's last digits.
        let is_pair = self.is_pair;
        let weigh =
            |product: f64| if is_pair { product * (1.0 / divisor) } else { product / divisor };
        for (sum, added, product) in [
            (&mut self.xx, other.xx, dx * dx),
            (&mut self.yy, other.yy, dy * dy),
            (&mut self.xy, other.xy, dx * dy),
        ] {
            let was_finite = sum.is_finite() && added.is_finite();
            *sum += added + weigh(product);
            if was_finite && !sum.is_finite() {
                return Err(out_of_range("overflow"));
            }
        }
        Ok(())
    }

    pub(super) fn finish(&self, aggregate: Aggregate, count: i64) -> Option<f64> {
        let Self { x, y, xx, yy, xy, .. } = *self;
        let count = degrees_of_freedom(aggregate, count)? as f64;
        Some(match aggregate {
            Aggregate::VarPop | Aggregate::VarSamp => xx / count,
            Aggregate::StddevPop | Aggregate::StddevSamp => (xx / count).sqrt(),
            Aggregate::CovarPop | Aggregate::CovarSamp => xy / count,
            Aggregate::RegrAvgx => x / count,
            Aggregate::RegrAvgy => y / count,
            Aggregate::RegrSxx => xx,
            Aggregate::RegrSyy => yy,
            Aggregate::RegrSxy => xy,
            _ if xx == 0.0 => return None,
            Aggregate::RegrSlope => xy / xx,
            Aggregate::RegrIntercept => (y - x * xy / xx) / count,
            Aggregate::RegrR2 if yy == 0.0 => 1.0,
            Aggregate::RegrR2 => (xy * xy) / (xx * yy),
            Aggregate::Corr if yy != 0.0 => xy / (xx * yy).sqrt(),
            _ => return None,
        })
    }
}

fn degrees_of_freedom(aggregate: Aggregate, count: i64) -> Option<i64> {
    let is_sample =
        matches!(aggregate, Aggregate::VarSamp | Aggregate::StddevSamp | Aggregate::CovarSamp);
    Some(count - i64::from(is_sample)).filter(|freedom| *freedom > 0)
}
