//! Computes statistics from exact sums.

use super::number::{Big, Number};

/// The result that an aggregate derives from its sums. In a regression, the first argument is `y`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Statistic {
    Sum,
    Mean,
    Variance { is_sample: bool },
    Deviation { is_sample: bool },
    Covariance { is_sample: bool },
    Correlation,
    Slope,
    Intercept,
    RSquared,
    MeanOfX,
    MeanOfY,
    SquaresOfX,
    SquaresOfY,
    Products,
}

/// The sums of one group. Statistics of one argument use only `y` and `yy`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Group<'a> {
    pub(super) count: i64,
    pub(super) y: &'a Number,
    pub(super) yy: &'a [Number],
    pub(super) pair: Option<&'a Pair>,
}

/// The additional sums of a statistic of two arguments.
#[derive(Debug, Clone, Default)]
pub(super) struct Pair {
    pub(super) x: Number,
    pub(super) xx: [Number; 2],
    pub(super) xy: [Number; 2],
}

impl Statistic {
    pub(super) const BY_NAME: [(&str, Self); 17] = [
        ("sum", Self::Sum),
        ("avg", Self::Mean),
        ("var", Self::Variance { is_sample: true }),
        ("var_pop", Self::Variance { is_sample: false }),
        ("stddev", Self::Deviation { is_sample: true }),
        ("stddev_pop", Self::Deviation { is_sample: false }),
        ("covar_samp", Self::Covariance { is_sample: true }),
        ("covar_pop", Self::Covariance { is_sample: false }),
        ("corr", Self::Correlation),
        ("regr_slope", Self::Slope),
        ("regr_intercept", Self::Intercept),
        ("regr_r2", Self::RSquared),
        ("regr_avgx", Self::MeanOfX),
        ("regr_avgy", Self::MeanOfY),
        ("regr_sxx", Self::SquaresOfX),
        ("regr_syy", Self::SquaresOfY),
        ("regr_sxy", Self::Products),
    ];

    pub(super) const fn needs_squares(self) -> bool {
        !matches!(self, Self::Sum | Self::Mean)
    }

    pub(super) const fn needs_pairs(self) -> bool {
        self.needs_squares() && !matches!(self, Self::Variance { .. } | Self::Deviation { .. })
    }

    /// Returns the statistic, or `None` where it is undefined.
    pub(super) fn of(self, Group { count, y, yy, pair }: Group<'_>) -> Option<f64> {
        let rows = Some(count as f64).filter(|rows| *rows > 0.0)?;
        let freedom =
            |is_sample| Some(rows - f64::from(u8::from(is_sample))).filter(|it| *it > 0.0);
        let syy = || centered(count, yy, y, y);
        let sxx = || pair.map(|it| centered(count, &it.xx, &it.x, &it.x));
        let sxy = || pair.map(|it| centered(count, &it.xy, &it.x, y));
        let nonzero = |number: f64| Some(number).filter(|number| *number != 0.0);
        let slope = || Some(sxy()? / nonzero(sxx()?)?);
        let correlation =
            || Some((sxy()? / nonzero(sxx()?)?.sqrt() / nonzero(syy())?.sqrt()).clamp(-1.0, 1.0));
        Some(match self {
            Self::Sum => y.divided_by(1.0),
            Self::Mean | Self::MeanOfY => y.divided_by(rows),
            Self::Variance { is_sample } => syy() / freedom(is_sample)?,
            Self::Deviation { is_sample } => (syy() / freedom(is_sample)?).sqrt(),
            Self::Covariance { is_sample } => sxy()? / freedom(is_sample)?,
            Self::Correlation => correlation()?,
            Self::Slope => slope()?,
            Self::Intercept => y.divided_by(rows) - slope()? * pair?.x.divided_by(rows),
            Self::RSquared => slope()? * (sxy()? / nonzero(syy())?),
            Self::MeanOfX => pair?.x.divided_by(rows),
            Self::SquaresOfX => sxx()?,
            Self::SquaresOfY => syy(),
            Self::Products => sxy()?,
        })
    }
}

/// Returns the sum of `(a - mean(a)) * (b - mean(b))`. The subtraction is exact, so nothing is lost
/// when the deviations are small next to the means.
fn centered(count: i64, products: &[Number], a: &Number, b: &Number) -> f64 {
    if a.not_finite().or(b.not_finite()).is_some() {
        return f64::NAN;
    }
    let mut sum: Big = a.big().product(&b.big()).times(-1);
    products.iter().for_each(|half| sum.add(half.big().times(count)));
    sum.divided_by(count as f64)
}
