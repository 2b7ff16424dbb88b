//! The kinds of mergeable values. Each type is one of the cluster's monoids, with Rust types for
//! its operands and values.

use breccia_monoid::{LgK, LgWidth, Monoid, Number, NumberType, Presented, RelativeError};

pub use breccia_monoid::{
    Distinct as DistinctValue, Frequencies, MomentsValue, QuantilesValue, Scored, TopLength,
};

/// A monoid that defines how the values of a [`Merged`](crate::Merged) table are merged.
pub trait Mergeable: Send + Sync + 'static {
    /// The type that is merged into a row.
    type Operand<'o>;
    /// The merged value of a row.
    type Value;

    /// The monoid of the table.
    #[doc(hidden)]
    fn monoid(&self) -> Monoid;

    /// Encodes an operand as the text that the monoid parses.
    #[doc(hidden)]
    fn text(&self, operand: Self::Operand<'_>) -> Vec<u8>;

    /// Converts the value that the monoid presents into its Rust type.
    #[doc(hidden)]
    fn value(&self, presented: Presented) -> Option<Self::Value>;
}

macro_rules! mergeable {
    (
        $(#[$doc:meta])* $name:ident $(($field:ty))?, $operand:ty => $value:ty,
        |$self:ident| $monoid:expr, |$from:ident| $text:expr, $pattern:pat => $read:expr
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy)]
        pub struct $name $((pub $field))?;

        impl Mergeable for $name {
            type Operand<'o> = $operand;
            type Value = $value;

            fn monoid(&self) -> Monoid {
                let $self = self;
                $monoid
            }

            fn text(&self, $from: Self::Operand<'_>) -> Vec<u8> {
                $text
            }

            fn value(&self, presented: Presented) -> Option<$value> {
                match presented {
                    $pattern => $read,
                    _ => None,
                }
            }
        }
    };
}

mergeable!(
    /// A counter.
    Count, u64 => u64,
    |_count| Monoid::Count, |times| times.to_string().into_bytes(),
    Presented::Count(count) => Some(count)
);
mergeable!(
    /// An exact sum of integers.
    Sum, i64 => i128,
    |_sum| Monoid::Sum(NumberType::I64), |number| number.to_string().into_bytes(),
    Presented::Sum(Number::Integer(sum)) => Some(sum)
);
mergeable!(
    /// Count, sum, mean and variance of numbers.
    Moments, f64 => MomentsValue,
    |_moments| Monoid::Moments, |number| number.to_string().into_bytes(),
    Presented::Moments(moments) => Some(moments)
);
mergeable!(
    /// Quantiles of finite numbers, within 1 %.
    Quantiles, f64 => QuantilesValue,
    |_quantiles| Monoid::Quantiles(RelativeError::default()), |number| number.to_string().into_bytes(),
    Presented::Quantiles(quantiles) => Some(quantiles)
);
mergeable!(
    /// The number of distinct items, estimated within 2 %.
    Distinct, &'o [u8] => DistinctValue,
    |_distinct| Monoid::Distinct(LgK::default()), |item| item.to_vec(),
    Presented::Distinct(distinct) => Some(distinct)
);
mergeable!(
    /// How often each item has occurred. An estimate is never too low, and in 99 % of cases too
    /// high by at most 0.14 % of all occurrences.
    CountMin, &'o [u8] => Frequencies,
    |_count_min| Monoid::CountMin(LgWidth::default()), |item| item.to_vec(),
    Presented::Frequencies(frequencies) => Some(frequencies)
);
mergeable!(
    /// The items with the highest scores, up to the given number of items.
    Top(TopLength), (f64, &'o [u8]) => Vec<Scored>,
    |top| Monoid::Top(top.0), |scored| [scored.0.to_string().as_bytes(), b" ", scored.1].concat(),
    Presented::Top(items) => Some(items)
);
