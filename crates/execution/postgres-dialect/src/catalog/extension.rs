//! The extensions of PostgreSQL whose functions are built in.

use breccia_postgres_values::{
    Body, Call, Error, Pattern as P, Result, Routine, Type, Value, routines, text,
};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("uuid_generate_v4", &[], P::UUID, |call| built_in("uuidv4", &[], call))
        .volatile(),
    Routine::scalar("digest", &[P::BYTEA, P::TEXT], P::BYTEA, |call| digest(call.bytes(0)?, call)),
    Routine::scalar("digest", &[P::TEXT; 2], P::BYTEA, |call| {
        digest(call.text(0)?.as_bytes(), call)
    }),
];

pub(super) struct Extension {
    pub name: &'static str,
    pub version: &'static str,
    pub comment: &'static str,
}

/// The extension that every database has.
pub(super) const PLPGSQL: Extension =
    Extension { name: "plpgsql", version: "1.0", comment: "PL/pgSQL procedural language" };

pub(super) const EXTENSIONS: &[Extension] = &[
    Extension {
        name: "pg_stat_statements",
        version: "1.12",
        comment: "track planning and execution statistics of all SQL statements executed",
    },
    Extension { name: "pgcrypto", version: "1.4", comment: "cryptographic functions" },
    PLPGSQL,
    Extension {
        name: "uuid-ossp",
        version: "1.1",
        comment: "generate universally unique identifiers (UUIDs)",
    },
];

/// Whether PostgreSQL has a function only through an extension, and therefore in `public`.
pub(crate) fn is_of_extension(function: &str) -> bool {
    function == "pg_stat_statements_reset" || ROUTINES.iter().any(|it| it.name == function)
}

fn digest(data: &[u8], call: &Call<'_>) -> Result<Value> {
    let data = [Value::Bytes(data.into())];
    match call.text(1)?.to_ascii_lowercase().as_str() {
        "md5" => {
            let hexadecimal = format!("\\x{}", built_in("md5", &data, call)?.text()?);
            text::parse(&hexadecimal, Type::BYTEA, call.context)
        }
        name @ ("sha224" | "sha256" | "sha384" | "sha512") => built_in(name, &data, call),
        name => Err(Error::unsupported(format_args!("the hash \"{name:.200}\""))
            .with_hint("Use md5, sha224, sha256, sha384 or sha512.")),
    }
}

/// Calls the overload of a function whose arguments are all `bytea`.
fn built_in(name: &str, values: &[Value], call: &Call<'_>) -> Result<Value> {
    let mut overloads = routines::named(name).iter();
    let found = overloads.find(|it| it.arguments.iter().all(|pattern| *pattern == P::BYTEA));
    let Some(Body::Scalar(function)) = found.map(|routine| routine.body) else {
        return Err(Error::internal(format_args!("the routine {name} is missing")));
    };
    function(&Call { values, types: &[Type::BYTEA], ..*call })
}
