//! The catalog's functions that need no scope, and so can run on any node.

use breccia_postgres_values::{
    Call, Error, Field, Interval, Items, Pattern as P, Result, Routine, Timestamp, Type, Value,
    Zone,
};

use crate::catalog::extension::EXTENSIONS;
use crate::catalog::rows::array;
use crate::catalog::{names, oids, types};

pub(super) const ROUTINES: &[Routine] =
    &[
        crate::analyze::TRY_CAST,
        crate::analyze::DOMAIN_CAST,
        Routine::scalar("pg_typeof", &[P::Any], P::REGTYPE, type_of).accepting_nulls(),
        Routine::scalar("oidvectortypes", &[P::OID_VECTOR], P::TEXT, format_types),
        Routine::scalar("parse_ident", &[P::TEXT], P::TEXT_ARRAY, parse_identifier),
        Routine::scalar("pg_encoding_to_char", &[P::INT4], P::NAME, |call| {
            (call.int(0)? == oids::UTF8).then(|| "UTF8".into()).ok_or_else(other_encoding)
        }),
        Routine::scalar("pg_char_to_encoding", &[P::NAME], P::INT4, |call| {
            let is_utf8 = call.text(0)?.replace('-', "").eq_ignore_ascii_case("utf8");
            is_utf8.then_some(Value::Int(oids::UTF8)).ok_or_else(other_encoding)
        }),
        Routine::set("pg_options_to_table", &[P::TEXT_ARRAY], P::RECORD, options)
            .with_fields(&[("option_name", P::TEXT), ("option_value", P::TEXT)]),
        Routine::set("pg_available_extensions", &[], P::RECORD, available_extensions)
            .with_fields(&[("name", P::NAME), ("default_version", P::TEXT), ("comment", P::TEXT)]),
        Routine::set("pg_timezone_names", &[], P::RECORD, |call| {
            let zones = time_zones(call.context.transaction_time);
            Ok(Box::new(zones.map(|fields| Ok(Value::Record(fields.into())))))
        })
        .with_fields(&[
            ("name", P::TEXT),
            ("abbrev", P::TEXT),
            ("utc_offset", P::INTERVAL),
            ("is_dst", P::BOOL),
        ]),
    ];

fn type_of(call: &Call<'_>) -> Result<Value> {
    let ty = call.ty(0)?;
    Ok(Value::object(ty.oid(), ty.to_string()))
}

fn format_types(call: &Call<'_>) -> Result<Value> {
    let mut list = String::new();
    for oid in call.array(0)? {
        list.push_str(if list.is_empty() { "" } else { ", " });
        list.push_str(&type_name(names::oid_of(oid)?));
    }
    Ok(list.into())
}

fn type_name(oid: u32) -> String {
    types::format(oid, None).unwrap_or_else(|| missing_type(oid))
}

pub(super) fn missing_type(oid: u32) -> String {
    if oid == oids::INVALID { "-" } else { "???" }.to_owned()
}

fn parse_identifier(call: &Call<'_>) -> Result<Value> {
    let text = call.text(0)?;
    let parts = names::split_checking(text, '.', |word| {
        let can_start = |next: char| next.is_ascii_alphabetic() || next == '_' || !next.is_ascii();
        let can_follow = |next: char| can_start(next) || next.is_ascii_digit() || next == '$';
        word.starts_with(can_start) && word.chars().all(can_follow)
    });
    let parts = parts.filter(|parts| !parts.iter().any(String::is_empty));
    parts.map(array).ok_or_else(|| {
        Error::invalid_parameter(format!("\"{text:.200}\" is not a valid identifier"))
    })
}

fn other_encoding() -> Error {
    Error::unsupported("an encoding other than UTF8")
}

fn field(name: &str, ty: Type, value: Value) -> Field {
    Field { name: name.into(), ty, value }
}

/// Returns the rows of `pg_timezone_names`, which is both a view and a function.
pub(in crate::catalog) fn time_zones(now: Timestamp) -> impl Iterator<Item = [Field; 4]> {
    Zone::names().into_iter().filter_map(move |name| {
        let state = Zone::from_setting(name).ok()?.state_at(now);
        let offset = Interval { months: 0, days: 0, micros: state.offset_micros };
        Some([
            field("name", Type::TEXT, name.into()),
            field("abbrev", Type::TEXT, state.abbreviation.into()),
            field("utc_offset", Type::INTERVAL, offset.into()),
            field("is_dst", Type::BOOL, state.is_dst.into()),
        ])
    })
}

fn available_extensions(_: &Call<'_>) -> Result<Items> {
    Ok(Box::new(EXTENSIONS.iter().map(|extension| {
        let name = field("name", Type::NAME, extension.name.into());
        let version = field("default_version", Type::TEXT, extension.version.into());
        let comment = field("comment", Type::TEXT, extension.comment.into());
        Ok(Value::Record([name, version, comment].into()))
    })))
}

fn options(call: &Call<'_>) -> Result<Items> {
    let items = call.array(0)?.to_vec();
    Ok(Box::new(items.into_iter().map(|item| {
        let text = item.text().map_err(|_| Error::invalid_parameter("an option is null"))?;
        let mut parts = text.splitn(2, '=');
        let name = field("option_name", Type::TEXT, parts.next().into());
        let value = field("option_value", Type::TEXT, parts.next().into());
        Ok(Value::Record([name, value].into()))
    })))
}
