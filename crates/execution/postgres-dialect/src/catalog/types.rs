//! The names and properties of the types in `pg_type`.
//!
//! Drivers look up types such as `timetz` when they connect, so the table also lists types that no
//! value can have here.

use std::sync::LazyLock;

use breccia_postgres_values::{Modifier, Type, quote_identifier};
use breccia_schema::Column;

use super::{Scope, definitions, names, oids};

const ANY_ENUM: u32 = 3_500;

/// The operator classes that are not the default of their type: the OID, the name and the type.
pub(super) const PATTERN_CLASSES: [(u32, &str, Type); 3] = [
    (4_217, "text_pattern_ops", Type::TEXT),
    (4_218, "varchar_pattern_ops", Type::TEXT),
    (4_219, "bpchar_pattern_ops", Type::BPCHAR),
];

pub(super) struct TypeEntry {
    pub oid: u32,
    pub name: &'static str,
    pub is_by_value: bool,
    pub alignment: &'static str,
    pub storage: &'static str,
    pub collation: u32,
    /// The functions that write a value as text and in binary.
    pub writers: [u32; 2],
    /// The default operator class of a B-tree, or zero.
    operator_class: u32,
    element: u32,
    array: u32,
}

/// Ordered by OID.
static TYPES: LazyLock<Vec<TypeEntry>> = LazyLock::new(|| {
    let entry = |row: &definitions::Definition| TypeEntry {
        oid: row.oid("oid"),
        name: row.text("typname").unwrap_or_default(),
        is_by_value: row.text("typbyval") == Some("t"),
        alignment: row.text("typalign").unwrap_or_default(),
        storage: row.text("typstorage").unwrap_or_default(),
        collation: row.oid("typcollation"),
        writers: [row.oid("typoutput"), row.oid("typsend")],
        operator_class: oids::INVALID,
        element: row.oid("typelem"),
        array: row.oid("typarray"),
    };
    let mut types: Vec<_> = definitions::rows("pg_type").iter().map(entry).collect();
    for class in definitions::rows("pg_opclass") {
        let oid = class.oid("opcintype");
        if let Some(entry) = types.iter_mut().find(|entry| entry.oid == oid) {
            entry.operator_class = class.oid("oid");
        }
    }
    types
});

pub(super) fn with_oid(oid: u32) -> Option<&'static TypeEntry> {
    TYPES.get(TYPES.binary_search_by_key(&oid, |entry| entry.oid).ok()?)
}

/// Returns the entry whose storage a type has.
pub(super) fn like(ty: Type) -> Option<&'static TypeEntry> {
    let model =
        if ty.enumeration().is_some() { Type { scalar: Type::OID.scalar, ..ty } } else { ty };
    with_oid(model.oid())
}

/// Returns the OID of a column's domain, if it has one.
pub(super) fn domain_oid(scope: &Scope<'_>, column: Option<&Column>) -> Option<u32> {
    scope.catalog.table(&column?.domain.as_ref()?.name)?.type_oid()
}

/// Like [`format`], but also knows the types of users.
pub(super) fn format_in(scope: &Scope<'_>, oid: u32, modifier: Option<Modifier>) -> Option<String> {
    let Some(own) = scope.type_with_oid(oid) else { return format(oid, modifier) };
    let name = own.sql_name();
    let brackets = if own.type_oid() == Some(oid) { "" } else { "[]" };
    let bare = format!("{}{brackets}", quote_identifier(&name.name));
    Some(if scope.is_type_visible(own) {
        bare
    } else {
        format!("{}.{bare}", quote_identifier(&name.schema))
    })
}

/// Like [`parse`], but also knows the types of users.
pub(super) fn parse_in(scope: &Scope<'_>, text: &str) -> Option<u32> {
    parse(text).or_else(|| {
        let scalar = text.trim_end().strip_suffix("[]");
        let mut parts = names::split(scalar.unwrap_or(text), '.')?;
        let name = parts.pop()?;
        let own = scope.find_type(parts.last().map(String::as_str), &name)?;
        Some(own.type_oid()? + u32::from(scalar.is_some()))
    })
}

pub(super) fn collation(ty: Type) -> u32 {
    with_oid(ty.oid()).map_or(oids::INVALID, |entry| entry.collation)
}

pub(super) fn operator_class(ty: Type) -> u32 {
    let indexed = match ty {
        Type::VARCHAR => Type::TEXT,
        _ if ty.is_array => Type::ANY_ARRAY,
        _ => ty,
    };
    with_oid(if indexed.is_enum() { ANY_ENUM } else { indexed.oid() })
        .map_or(oids::INVALID, |entry| entry.operator_class)
}

/// Returns the name of a type in SQL.
pub(super) fn format(oid: u32, modifier: Option<Modifier>) -> Option<String> {
    if let Some(ty) = Type::from_oid(oid) {
        return Some(modifier.map_or_else(|| ty.to_string(), |modifier| ty.format(modifier)));
    }
    let entry = with_oid(oid)?;
    let length = modifier.filter(|modifier| modifier.0 >= 0);
    let length = length.map(|length| format!("({})", length.0)).unwrap_or_default();
    Some(match entry.name {
        "timetz" => format!("time{length} with time zone"),
        "varbit" => format!("bit varying{length}"),
        "bit" if modifier == Some(Modifier::NONE) => "\"bit\"".to_owned(),
        "any" => "\"any\"".to_owned(),
        name if name.starts_with('_') => format(entry.element, modifier)? + "[]",
        name => format!("{name}{length}"),
    })
}

/// Returns the OID of a type that is written as in SQL, such as `character varying(3)[]`.
pub(super) fn parse(text: &str) -> Option<u32> {
    let mut text = text.trim();
    let mut is_array = false;
    while let Some(rest) = text.strip_suffix(']') {
        let rest = rest.trim_end_matches(|next: char| next.is_ascii_digit() || next == ' ');
        text = rest.strip_suffix('[')?.trim_end();
        is_array = true;
    }
    let (head, rest) = text.split_once('(').unwrap_or((text, ")"));
    let (arguments, tail) = rest.split_once(')')?;
    let arguments: Vec<i32> = arguments
        .split_terminator(',')
        .map(|number| number.trim().parse().ok())
        .collect::<Option<_>>()?;
    let words: Vec<_> =
        head.split_whitespace().chain(tail.split_whitespace()).take(WORDS_MAX + 1).collect();
    let text = words.join(" ");
    let name = match standard_name(&text.to_ascii_lowercase(), &arguments) {
        Some(name) => name.to_owned(),
        None => names::built_in(&text)?,
    };
    let entry = TYPES.iter().find(|entry| entry.name == name)?;
    Some(if is_array { entry.array } else { entry.oid }).filter(|&oid| oid != oids::INVALID)
}

/// The length of `timestamp with time zone`.
const WORDS_MAX: usize = 4;

fn standard_name(keywords: &str, arguments: &[i32]) -> Option<&'static str> {
    Some(match keywords {
        "boolean" => "bool",
        "smallint" => "int2",
        "int" | "integer" => "int4",
        "bigint" => "int8",
        "real" => "float4",
        "float" if matches!(arguments, [1..=24]) => "float4",
        "float" | "double precision" => "float8",
        "dec" | "decimal" => "numeric",
        "char" | "character" | "nchar" => "bpchar",
        "char varying" | "character varying" => "varchar",
        "bit varying" => "varbit",
        "time without time zone" => "time",
        "time with time zone" => "timetz",
        "timestamp without time zone" => "timestamp",
        "timestamp with time zone" => "timestamptz",
        _ => return None,
    })
}
