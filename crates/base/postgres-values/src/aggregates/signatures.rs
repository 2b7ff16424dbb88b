//! The overloads of aggregates and window functions.

use crate::numbers::integers::UNARY as INTEGERS;
use crate::routines::{Family, Signatures};
use crate::{Aggregate as A, Body, Pattern as P, Type};

const FLOAT8_ARRAY: P = P::Exact(Type::FLOAT8.array());

const SUMS: Signatures = &[
    &[P::INT2, P::INT8],
    &[P::INT4, P::INT8],
    &[P::INT8, P::NUMERIC],
    &[P::NUMERIC; 2],
    &[P::FLOAT4; 2],
    &[P::FLOAT8; 2],
    &[P::INTERVAL; 2],
];
const STATISTICS: Signatures = &[
    &[P::INT2, P::NUMERIC],
    &[P::INT4, P::NUMERIC],
    &[P::INT8, P::NUMERIC],
    &[P::NUMERIC; 2],
    &[P::FLOAT4, P::FLOAT8],
    &[P::FLOAT8; 2],
];
const PAIRS: Signatures = &[&[P::FLOAT8; 3]];
const EXTREMES: Signatures = &[
    &[P::INT2; 2],
    &[P::INT4; 2],
    &[P::INT8; 2],
    &[P::FLOAT4; 2],
    &[P::FLOAT8; 2],
    &[P::NUMERIC; 2],
    &[P::OID; 2],
    &[P::TEXT; 2],
    &[P::BPCHAR; 2],
    &[P::BYTEA; 2],
    &[P::DATE; 2],
    &[P::TIME; 2],
    &[P::TIMESTAMP; 2],
    &[P::TIMESTAMPTZ; 2],
    &[P::INTERVAL; 2],
    &[P::RECORD; 2],
    &[P::AnyArray; 2],
    &[P::AnyEnum; 2],
];
const CONTINUOUS: Signatures = &[
    &[P::FLOAT8; 3],
    &[P::FLOAT8, P::INTERVAL, P::INTERVAL],
    &[FLOAT8_ARRAY, P::FLOAT8, FLOAT8_ARRAY],
    &[FLOAT8_ARRAY, P::INTERVAL, P::Exact(Type::INTERVAL.array())],
];
const DISCRETE: Signatures =
    &[&[P::FLOAT8, P::AnyElement, P::AnyElement], &[FLOAT8_ARRAY, P::AnyElement, P::AnyArray]];

pub(crate) const AGGREGATES: &[Family] = &[
    Family::aggregate("count", &[&[P::INT8], &[P::Any, P::INT8]], A::Count),
    Family::aggregate("sum", SUMS, A::Sum),
    Family::aggregate("avg", STATISTICS, A::Avg),
    Family::aggregate("avg", &[&[P::INTERVAL; 2]], A::Avg),
    Family::aggregate("min", EXTREMES, A::Min),
    Family::aggregate("max", EXTREMES, A::Max),
    Family::aggregate("any_value", &[&[P::AnyElement; 2]], A::AnyValue),
    Family::aggregate("bool_and every", &[&[P::BOOL; 2]], A::BoolAnd),
    Family::aggregate("bool_or", &[&[P::BOOL; 2]], A::BoolOr),
    Family::aggregate("bit_and", INTEGERS, A::BitAnd),
    Family::aggregate("bit_or", INTEGERS, A::BitOr),
    Family::aggregate("bit_xor", INTEGERS, A::BitXor),
    Family::aggregate("string_agg", &[&[P::TEXT; 3], &[P::BYTEA; 3]], A::StringAgg),
    Family::aggregate(
        "array_agg",
        &[&[P::AnyNonArray, P::AnyArray], &[P::AnyArray; 2]],
        A::ArrayAgg,
    ),
    Family::aggregate("json_agg", &[&[P::AnyElement, P::JSON]], A::JsonAgg),
    Family::aggregate("jsonb_agg", &[&[P::AnyElement, P::JSONB]], A::JsonAgg),
    Family::aggregate("json_object_agg", &[&[P::Any, P::Any, P::JSON]], A::JsonObjectAgg),
    Family::aggregate("jsonb_object_agg", &[&[P::Any, P::Any, P::JSONB]], A::JsonObjectAgg),
    Family::aggregate("var_pop", STATISTICS, A::VarPop),
    Family::aggregate("var_samp variance", STATISTICS, A::VarSamp),
    Family::aggregate("stddev_pop", STATISTICS, A::StddevPop),
    Family::aggregate("stddev_samp stddev", STATISTICS, A::StddevSamp),
    Family::aggregate("corr", PAIRS, A::Corr),
    Family::aggregate("covar_pop", PAIRS, A::CovarPop),
    Family::aggregate("covar_samp", PAIRS, A::CovarSamp),
    Family::aggregate("regr_avgx", PAIRS, A::RegrAvgx),
    Family::aggregate("regr_avgy", PAIRS, A::RegrAvgy),
    Family::aggregate("regr_sxx", PAIRS, A::RegrSxx),
    Family::aggregate("regr_syy", PAIRS, A::RegrSyy),
    Family::aggregate("regr_sxy", PAIRS, A::RegrSxy),
    Family::aggregate("regr_slope", PAIRS, A::RegrSlope),
    Family::aggregate("regr_intercept", PAIRS, A::RegrIntercept),
    Family::aggregate("regr_r2", PAIRS, A::RegrR2),
    Family::aggregate("regr_count", &[&[P::FLOAT8, P::FLOAT8, P::INT8]], A::RegrCount),
    Family::aggregate("percentile_cont", CONTINUOUS, A::PercentileCont),
    Family::aggregate("percentile_disc", DISCRETE, A::PercentileDisc),
    Family::aggregate("mode", &[&[P::AnyElement; 2]], A::Mode),
];

const OFFSETS: Signatures = &[
    &[P::AnyElement; 2],
    &[P::AnyElement, P::INT4, P::AnyElement],
    &[P::AnyCompatible, P::INT4, P::AnyCompatible, P::AnyCompatible],
];

pub(crate) const WINDOWS: &[Family] = &[
    Family::new("row_number rank dense_rank", &[&[P::INT8]], Body::Window),
    Family::new("percent_rank cume_dist", &[&[P::FLOAT8]], Body::Window),
    Family::new("ntile", &[&[P::INT4; 2]], Body::Window),
    Family::new("lag lead", OFFSETS, Body::Window),
    Family::new("first_value last_value", &[&[P::AnyElement; 2]], Body::Window),
    Family::new("nth_value", &[&[P::AnyElement, P::INT4, P::AnyElement]], Body::Window),
];
