//! The functions about objects that Breccia lacks, or quantities that it does not measure.
//!
//! Clients call them while they list tables, so they return null or no rows instead of failing.

use breccia_postgres_values::{Call, Items, Pattern as P, Result, Routine, Value};

use super::{AN_OID, AN_OID_AND_FLAG, Function, NO_ARGUMENTS, Overloads, function};

const A_RELATION: Overloads = &[&[P::REGCLASS]];
const AN_OID_OR_NAME: Overloads = &[&[P::OID], &[P::NAME]];

pub(super) const FUNCTIONS: &[Function] = &[
    null("pg_get_ruledef", AN_OID_AND_FLAG, P::TEXT),
    null("pg_get_triggerdef", AN_OID_AND_FLAG, P::TEXT),
    null("pg_get_partkeydef", AN_OID, P::TEXT),
    null("pg_get_partition_constraintdef", AN_OID, P::TEXT),
    null("pg_get_statisticsobjdef", AN_OID, P::TEXT),
    null("pg_get_statisticsobjdef_columns", AN_OID, P::TEXT),
    null("pg_get_functiondef", AN_OID, P::TEXT),
    null("pg_get_function_sqlbody", AN_OID, P::TEXT),
    null("pg_partition_root", A_RELATION, P::REGCLASS),
    null("pg_conversion_is_visible", AN_OID, P::BOOL),
    null("pg_operator_is_visible", AN_OID, P::BOOL),
    null("pg_opfamily_is_visible", AN_OID, P::BOOL),
    null("pg_statistics_obj_is_visible", AN_OID, P::BOOL),
    null("pg_ts_config_is_visible", AN_OID, P::BOOL),
    null("pg_ts_dict_is_visible", AN_OID, P::BOOL),
    null("pg_ts_parser_is_visible", AN_OID, P::BOOL),
    null("pg_ts_template_is_visible", AN_OID, P::BOOL),
    null("pg_tablespace_size", AN_OID_OR_NAME, P::INT8),
    null("pg_stat_get_numscans", AN_OID, P::INT8),
    null("inet_client_addr", NO_ARGUMENTS, P::INET),
    null("inet_client_port", NO_ARGUMENTS, P::INT4),
    null("inet_server_addr", NO_ARGUMENTS, P::INET),
    null("inet_server_port", NO_ARGUMENTS, P::INT4),
    null("system_user", NO_ARGUMENTS, P::TEXT),
    function("pg_tablespace_location", AN_OID, P::TEXT, |_, _| Ok("".into())),
    function("pg_is_in_recovery", NO_ARGUMENTS, P::BOOL, |_, _| Ok(false.into())),
];

pub(super) const ROUTINES: &[Routine] = &[
    Routine::set("pg_listening_channels", &[], P::TEXT, no_rows),
    Routine::set("pg_partition_ancestors", &[P::REGCLASS], P::REGCLASS, no_rows)
        .with_fields(&[("relid", P::REGCLASS)]),
    Routine::set("pg_partition_tree", &[P::REGCLASS], P::RECORD, no_rows).with_fields(&[
        ("relid", P::REGCLASS),
        ("parentrelid", P::REGCLASS),
        ("isleaf", P::BOOL),
        ("level", P::INT4),
    ]),
];

const fn null(name: &'static str, overloads: Overloads, result: P) -> Function {
    function(name, overloads, result, |_, _| Ok(Value::Null))
}

fn no_rows(_: &Call<'_>) -> Result<Items> {
    Ok(Box::new(std::iter::empty()))
}
