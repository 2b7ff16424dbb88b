//! Every function of DataFusion, classified by how large its result can be.
//!
//! A scalar function that is not listed here is not available to queries, and a test fails for any
//! function that a new version of DataFusion adds.

use super::estimate::Size;

/// Scalar functions whose result can be much larger than their arguments, or can grow further with
/// each nested call.
pub(super) const GROWING: [(&str, Size); 38] = [
    ("concat", Size::Sum),
    ("make_array", Size::Sum),
    ("array_append", Size::Sum),
    ("array_prepend", Size::Sum),
    ("array_concat", Size::Sum),
    ("array_union", Size::Sum),
    ("map", Size::Sum),
    ("struct", Size::Sum),
    ("named_struct", Size::Sum),
    ("overlay", Size::Sum),
    ("concat_ws", Size::Separated),
    ("levenshtein", Size::Pairs),
    ("repeat", Size::Repeat),
    ("array_repeat", Size::Repeat),
    ("lpad", Size::Pad),
    ("rpad", Size::Pad),
    ("replace", Size::Replace),
    ("regexp_replace", Size::ReplaceMatches),
    ("regexp_match", Size::Groups),
    ("array_replace_n", Size::ReplaceItems),
    ("array_replace_all", Size::ReplaceItems),
    ("array_resize", Size::Resize),
    ("range", Size::Range),
    ("generate_series", Size::Range),
    ("array_to_string", Size::Join),
    ("arrays_zip", Size::Zip),
    ("array_replace", Size::Times(1)),
    ("encode", Size::Times(2)),
    ("string_to_array", Size::Times(5)),
    ("array_positions", Size::Times(8)),
    // `%+` becomes a whole timestamp.
    ("to_char", Size::Times(18)),
    // It usually returns a small part of a large document, so it is measured rather than assumed.
    ("json_text", Size::Times(1)),
    ("json_extract", Size::Times(1)),
    ("json_extract_string", Size::Times(1)),
    // An item can take two bytes in JSON, and eight in a list.
    ("json_text_array", Size::Times(3)),
    ("json_int_array", Size::Times(5)),
    ("json_float_array", Size::Times(5)),
    ("json_bool_array", Size::Times(1)),
];

/// Scalar functions whose result is small, or about as large as their arguments.
const PROPORTIONAL: &str = "\
    abs acos acosh array_add array_any_value array_avg array_compact array_dims array_distance \
    array_distinct array_element array_except array_has array_has_all array_has_any \
    array_intersect array_length array_max array_min array_ndims array_normalize array_pop_back \
    array_pop_front array_position array_product array_remove array_remove_all array_remove_n \
    array_reverse array_scale array_slice array_sort array_subtract array_sum arrow_cast \
    arrow_field arrow_metadata arrow_try_cast arrow_typeof ascii asin asinh atan atan2 atanh \
    bit_length btrim cardinality cast_to_type cbrt ceil character_length chr coalesce contains cos \
    cosh cosine_distance cot current_date current_time date_bin date_part date_trunc decode \
    degrees empty ends_with exp factorial file_row_index find_in_set flatten floor from_unixtime \
    gcd get_field greatest initcap inner_product input_file_name isnan iszero json_bool json_float \
    json_int lcm least left ln log log10 log2 lower ltrim make_date make_time map_entries \
    map_extract map_keys map_values nanvl now nullif nvl nvl2 octet_length pi power present \
    radians random regexp_count regexp_instr regexp_like reverse right round rtrim signum sin sinh \
    split_part sqrt starts_with strpos substr substr_index tan tanh timezone to_date to_hex \
    to_local_time to_time to_timestamp to_timestamp_micros to_timestamp_millis to_timestamp_nanos \
    to_timestamp_seconds to_unixtime translate trunc try_cast_to_type union_extract union_tag \
    upper uuid version with_metadata list_to_count list_to_read list_to_search md5 sha256 \
    frequency";

/// Aggregates whose result contains all their input. In a window, every row has such a result.
pub(crate) const COLLECTING: [&str; 2] = ["array_agg", "string_agg"];

pub(super) fn growth_of(name: &str) -> Option<Size> {
    GROWING.iter().find(|(growing, _)| *growing == name).map(|(_, size)| *size)
}

pub(super) fn is_classified(name: &str) -> bool {
    growth_of(name).is_some() || PROPORTIONAL.split(' ').any(|known| known == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use breccia_types::Timestamp;
    use datafusion::execution::SessionStateDefaults;
    use datafusion::logical_expr::registry::FunctionRegistry;

    use super::*;
    use crate::{session, sizes};

    /// Aggregate and window functions whose result is a number or one of their input values.
    const SUMMARIZING: &str = "\
        any_value approx_distinct approx_median approx_percentile_cont \
        approx_percentile_cont_with_weight avg bit_and bit_or bit_xor bool_and bool_or corr count \
        covar_pop covar_samp cume_dist dense_rank first_value grouping lag last_value lead max \
        median merge min nth_value ntile percent_rank percentile_cont rank regr_avgx regr_avgy \
        regr_count regr_intercept regr_r2 regr_slope regr_sxx regr_sxy regr_syy row_number stddev \
        stddev_pop sum var var_pop";
    /// Higher-order functions that call their lambda once for each item of their first argument.
    const PER_ITEM: [&str; 4] =
        ["array_any_match", "array_filter", "array_first", "array_transform"];

    #[test]
    fn every_function_is_classified() {
        let state = session::open([], (vec![], vec![]), Timestamp::from_micros(0)).expect("opens");
        let defaults = SessionStateDefaults::default_scalar_functions();
        let scalar = defaults.iter().chain(state.scalar_functions().values()).map(|it| it.name());
        let aggregates = state.aggregate_functions().values().map(|it| it.name());
        let windows = state.window_functions().values().map(|it| it.name());
        let higher_order = state.higher_order_functions().values().map(|it| it.name());
        let is_known =
            |name: &&str| COLLECTING.contains(name) || SUMMARIZING.split(' ').any(|it| it == *name);
        let unclassified: BTreeSet<_> = scalar
            .filter(|name| !is_classified(name))
            .chain(aggregates.chain(windows).filter(|name| !is_known(name)))
            .chain(higher_order.filter(|name| !PER_ITEM.contains(name)))
            .collect();
        assert!(unclassified.is_empty(), "how large can their results be? {unclassified:?}");
    }

    #[test]
    fn growing_functions_are_bounded_under_all_their_names() {
        let state = session::open([], (vec![], vec![]), Timestamp::from_micros(0)).expect("opens");
        for (name, _) in GROWING {
            assert_eq!(state.udf(name).expect("exists").name(), name);
        }
        for (alias, function) in state.scalar_functions() {
            assert_eq!(
                sizes::is_bounded(function),
                growth_of(function.name()).is_some(),
                "{alias}"
            );
        }
    }
}
