//! The functions that `pg_proc` lists.

use std::sync::LazyLock;

use breccia_postgres_values::{Body, Pattern, Routine, routines};

use super::{definitions, oids, types};

pub(super) struct Procedure {
    pub oid: u32,
    pub name: &'static str,
    /// The OIDs of the arguments' types.
    pub arguments: Vec<u32>,
    /// The OID of the result's type.
    pub result: u32,
    /// `None` for the input and output functions of types, which a query cannot call.
    pub routine: Option<&'static Routine>,
}

/// The functions of users' types: the OID, the name, and the types of the arguments and the result.
const OF_USER_TYPES: [(u32, &str, &[u32], u32); 6] = [
    (2_597, "domain_in", &[2_275, 26, 23], 2_276),
    (2_598, "domain_recv", &[2_281, 26, 23], 2_276),
    (3_506, "enum_in", &[2_275, 26], 3_500),
    (3_507, "enum_out", &[3_500], 2_275),
    (3_532, "enum_recv", &[2_281, 26], 3_500),
    (3_533, "enum_send", &[3_500], 17),
];

/// Ordered by OID.
static PROCEDURES: LazyLock<Vec<Procedure>> = LazyLock::new(|| {
    let mut all = Vec::new();
    for row in definitions::rows("pg_proc") {
        let arguments = row.text("proargtypes").unwrap_or_default().split(',');
        all.push(Procedure {
            oid: row.oid("oid"),
            name: row.text("proname").unwrap_or_default(),
            arguments: arguments.filter_map(|oid| oid.parse().ok()).collect(),
            result: row.oid("prorettype"),
            routine: None,
        });
    }
    for (oid, name, arguments, result) in OF_USER_TYPES {
        all.push(Procedure { oid, name, arguments: arguments.into(), result, routine: None });
    }
    all.sort_by_key(|procedure| procedure.oid);
    let mut functions: Vec<_> = routines::all().chain(super::routines::all()).collect();
    functions.retain(|routine| routine.name.starts_with(|first: char| first.is_ascii_lowercase()));
    functions.sort_by_key(|routine| routine.name);
    for (oid, routine) in (oids::FIRST_FUNCTION..).zip(functions) {
        let arguments = routine.arguments.iter().copied().map(type_oid).collect();
        let result = type_oid(routine.result);
        all.push(Procedure { oid, name: routine.name, arguments, result, routine: Some(routine) });
    }
    all
});

impl Procedure {
    pub(super) fn all() -> &'static [Self] {
        &PROCEDURES
    }

    pub(super) fn with_oid(oid: u32) -> Option<&'static Self> {
        PROCEDURES.get(PROCEDURES.binary_search_by_key(&oid, |procedure| procedure.oid).ok()?)
    }

    pub(super) fn named(name: &str) -> Vec<&'static Self> {
        PROCEDURES.iter().filter(|procedure| procedure.name == name).collect()
    }

    /// Returns the `prokind`.
    pub(super) fn kind(&self) -> &'static str {
        match self.routine.map(|routine| routine.body) {
            Some(Body::Aggregate(_) | Body::Analytical) => "a",
            Some(Body::Window) => "w",
            _ => "f",
        }
    }

    pub(super) fn returns_set(&self) -> bool {
        self.routine.is_some_and(|routine| matches!(routine.body, Body::Set(_)))
    }

    /// Returns the OID of the type of the argument that can repeat, if there is one.
    pub(super) fn variadic_type(&self) -> Option<u32> {
        self.arguments
            .last()
            .copied()
            .filter(|_| self.routine.is_some_and(|routine| routine.is_variadic))
    }

    /// Returns the arguments as `create function` would declare them.
    pub(super) fn format_arguments(&self) -> String {
        let mut list: Vec<_> = self.arguments.iter().copied().map(type_name).collect();
        if let Some((oid, last)) = self.variadic_type().zip(list.last_mut()) {
            let brackets = if oid == type_oid(Pattern::Any) { "" } else { "[]" };
            *last = format!("VARIADIC {last}{brackets}");
        }
        for (name, pattern) in self.routine.map(|routine| routine.fields).unwrap_or_default() {
            list.push(format!("OUT {name} {}", type_name(type_oid(*pattern))));
        }
        list.join(", ")
    }

    pub(super) fn format_result(&self) -> String {
        let prefix = if self.returns_set() { "SETOF " } else { "" };
        format!("{prefix}{}", type_name(self.result))
    }
}

fn type_name(oid: u32) -> String {
    types::format(oid, None).unwrap_or_default()
}

fn type_oid(pattern: Pattern) -> u32 {
    match pattern {
        Pattern::Exact(ty) => ty.oid(),
        Pattern::Any => 2276,
        Pattern::AnyArray => 2277,
        Pattern::AnyElement => 2283,
        Pattern::AnyNonArray => 2776,
        Pattern::AnyEnum => 3500,
        Pattern::AnyCompatible => 5077,
        Pattern::AnyCompatibleArray => 5078,
    }
}
