//! Conversions between the messages and the types of `breccia-types`.
//!
//! Converting a message that its `.proto` file does not allow returns the error with which a node
//! would reject it. Clients see such messages only in responses from a newer version.

use std::time::Duration;

use breccia_types::kv::Expiry;
use breccia_types::{
    Column, ColumnType, Function, FunctionKind, FunctionLimits, Grant, ModuleDigest, Partition,
    RequestError, Retention, Table, TableId, TableOptions, Timestamp, User,
};

use crate::v1;

/// Converts a duration to whole milliseconds for a message. The result is rounded up, so that less
/// than a millisecond does not become 0, which nodes reject.
#[must_use]
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

fn invalid(argument: &'static str, reason: impl Into<String>) -> RequestError {
    RequestError::InvalidArgument { argument, reason: reason.into() }
}

/// Converts enums whose variants have the same names in messages, apart from `Unspecified`.
macro_rules! enums {
    ($($name:ident { $($variant:ident),* })*) => { $(
        impl From<$name> for v1::$name {
            fn from(value: $name) -> Self {
                match value {
                    $($name::$variant => Self::$variant,)*
                }
            }
        }

        impl From<v1::$name> for Option<$name> {
            fn from(value: v1::$name) -> Self {
                match value {
                    v1::$name::Unspecified => None,
                    $(v1::$name::$variant => Some($name::$variant),)*
                }
            }
        }
    )* };
}

enums! {
    FunctionKind { Read, Write, Reduce }
}

impl From<ColumnType> for v1::ColumnType {
    fn from(value: ColumnType) -> Self {
        match value {
            ColumnType::Boolean => Self::Boolean,
            ColumnType::Integer => Self::Integer,
            ColumnType::Float | ColumnType::Decimal(_) => Self::Float,
            ColumnType::Timestamp => Self::Timestamp,
            ColumnType::Text | ColumnType::Date => Self::Text,
            ColumnType::Json => Self::Json,
        }
    }
}

impl From<v1::ColumnType> for Option<ColumnType> {
    fn from(value: v1::ColumnType) -> Self {
        match value {
            v1::ColumnType::Unspecified => None,
            v1::ColumnType::Boolean => Some(ColumnType::Boolean),
            v1::ColumnType::Integer => Some(ColumnType::Integer),
            v1::ColumnType::Float => Some(ColumnType::Float),
            v1::ColumnType::Timestamp => Some(ColumnType::Timestamp),
            v1::ColumnType::Text => Some(ColumnType::Text),
            v1::ColumnType::Json => Some(ColumnType::Json),
        }
    }
}

impl From<v1::QueryRequest> for v1::ParameterizedQueryRequest {
    fn from(query: v1::QueryRequest) -> Self {
        Self { query: Some(query), parameters: Vec::new() }
    }
}

impl From<&Table> for v1::Table {
    fn from(table: &Table) -> Self {
        let mut options = v1::TableOptions::from(&table.options);
        // Internal rules are not part of the wire format. A client uses the rule only to choose a
        // node, and that node forwards the request if necessary.
        if table.options.partition == Partition::SECOND_COMPONENT {
            options.partition = Partition::Before(0).to_string();
        }
        if let Partition::Slot(_) = table.options.partition {
            options.partition = Partition::HashTag.to_string();
        }
        Self { id: table.id.get(), name: table.name.clone(), options: Some(options) }
    }
}

impl TryFrom<v1::Table> for Table {
    type Error = RequestError;

    fn try_from(table: v1::Table) -> Result<Self, RequestError> {
        let mut options = table.options.ok_or_else(|| invalid("options", "it is missing"))?;
        // A newer node may know more logical types.
        let is_unknown =
            |column: &&mut v1::Column| column.logical_type.parse::<ColumnType>().is_err();
        options.columns.iter_mut().filter(is_unknown).for_each(|it| it.logical_type.clear());
        Ok(Self::new(TableId::new(table.id), table.name, options.try_into()?))
    }
}

impl From<&TableOptions> for v1::TableOptions {
    fn from(options: &TableOptions) -> Self {
        // A client that cannot parse `partition` cannot use the table at all.
        let shard_key = Some(options.partition).filter(|rule| rule.is_shard_key());
        let partition = if shard_key.is_some() { Partition::WholeKey } else { options.partition };
        Self {
            kind: options.kind.to_string(),
            partition: partition.to_string(),
            shard_key_rule: shard_key.map(|rule| rule.to_string()).unwrap_or_default(),
            ttl_ms: options.ttl.map(millis),
            keep_versions: options.retention.keep_versions,
            keep_for_ms: options.retention.keep_for.map(millis),
            columns: options.columns.iter().map(v1::Column::from).collect(),
            key_template: options.key_template.clone(),
        }
    }
}

impl TryFrom<v1::TableOptions> for TableOptions {
    type Error = RequestError;

    fn try_from(options: v1::TableOptions) -> Result<Self, RequestError> {
        let columns: Result<_, _> = options.columns.into_iter().map(Column::try_from).collect();
        Ok(Self {
            kind: match options.kind.as_str() {
                "" => Default::default(),
                kind => kind.parse()?,
            },
            partition: match (options.shard_key_rule.as_str(), options.partition.as_str()) {
                ("", "") => Default::default(),
                ("", rule) | (rule, _) => rule.parse()?,
            },
            ttl: options.ttl_ms.map(Duration::from_millis),
            retention: Retention {
                keep_versions: options.keep_versions,
                keep_for: options.keep_for_ms.map(Duration::from_millis),
            },
            columns: columns?,
            key_template: options.key_template,
        })
    }
}

impl From<&Column> for v1::Column {
    fn from(column: &Column) -> Self {
        let Column { name, column_type, nullable } = column.clone();
        let is_basic = column_type == column_type.basic();
        let logical_type = if is_basic { String::new() } else { column_type.to_string() };
        Self { name, r#type: v1::ColumnType::from(column_type).into(), nullable, logical_type }
    }
}

impl TryFrom<v1::Column> for Column {
    type Error = RequestError;

    fn try_from(column: v1::Column) -> Result<Self, RequestError> {
        let column_type = match column.logical_type.as_str() {
            "" => column.r#type().into(),
            name => {
                Some(name.parse::<ColumnType>().map_err(|it| invalid("columns", it.to_string()))?)
            }
        };
        let untyped = || invalid("columns", format!("column {:?} needs a type", column.name));
        let column_type = column_type.ok_or_else(untyped)?;
        Ok(Self { name: column.name, column_type, nullable: column.nullable })
    }
}

impl From<Expiry> for v1::Expiry {
    fn from(expiry: Expiry) -> Self {
        use v1::expiry::When;
        let when = match expiry {
            Expiry::After(duration) => When::TtlMs(millis(duration)),
            Expiry::At(instant) => When::AtMicros(instant.as_micros()),
            Expiry::Never => When::Never(true),
        };
        Self { when: Some(when) }
    }
}

impl TryFrom<v1::Expiry> for Expiry {
    type Error = RequestError;

    fn try_from(expiry: v1::Expiry) -> Result<Self, RequestError> {
        use v1::expiry::When;
        match expiry.when {
            Some(When::TtlMs(0)) => Err(invalid("ttl_ms", "it must be greater than 0")),
            Some(When::TtlMs(millis)) => Ok(Self::After(Duration::from_millis(millis))),
            Some(When::AtMicros(micros)) => Ok(Self::At(Timestamp::from_micros(micros))),
            Some(When::Never(true)) => Ok(Self::Never),
            Some(When::Never(false)) => Err(invalid("never", "it must be true if it is set")),
            None => Err(invalid("when", "it is missing")),
        }
    }
}

impl From<&Function> for v1::Function {
    fn from(function: &Function) -> Self {
        Self {
            name: function.name.clone(),
            kind: v1::FunctionKind::from(function.kind).into(),
            version: function.version,
            digest: function.digest.as_bytes().to_vec().into(),
            module_bytes: function.module_bytes,
            limits: Some(function.limits.into()),
            deployed_at_micros: function.deployed_at.as_micros(),
        }
    }
}

impl TryFrom<v1::Function> for Function {
    type Error = RequestError;

    fn try_from(function: v1::Function) -> Result<Self, RequestError> {
        let kind: Option<FunctionKind> = function.kind().into();
        let digest = function.digest[..].try_into().map(ModuleDigest::new);
        Ok(Self {
            kind: kind.ok_or_else(|| invalid("kind", "it is missing"))?,
            digest: digest.map_err(|_| invalid("digest", "it must be 32 bytes long"))?,
            name: function.name,
            version: function.version,
            module_bytes: function.module_bytes,
            limits: function.limits.unwrap_or_default().into(),
            deployed_at: Timestamp::from_micros(function.deployed_at_micros),
        })
    }
}

impl From<FunctionLimits> for v1::FunctionLimits {
    fn from(limits: FunctionLimits) -> Self {
        Self {
            fuel: Some(limits.fuel),
            time_ms: Some(millis(limits.time)),
            memory_bytes: Some(limits.memory_bytes),
            output_bytes: Some(limits.output_bytes),
            rows: Some(limits.rows),
        }
    }
}

/// Absent limits get their default values.
impl From<v1::FunctionLimits> for FunctionLimits {
    fn from(limits: v1::FunctionLimits) -> Self {
        let default = Self::default();
        Self {
            fuel: limits.fuel.unwrap_or(default.fuel),
            time: limits.time_ms.map_or(default.time, Duration::from_millis),
            memory_bytes: limits.memory_bytes.unwrap_or(default.memory_bytes),
            output_bytes: limits.output_bytes.unwrap_or(default.output_bytes),
            rows: limits.rows.unwrap_or(default.rows),
        }
    }
}

impl From<Grant> for v1::Grant {
    fn from(grant: Grant) -> Self {
        Self { right: grant.right.to_string(), on: grant.on, prefix: grant.prefix }
    }
}

impl TryFrom<v1::Grant> for Grant {
    type Error = RequestError;

    fn try_from(grant: v1::Grant) -> Result<Self, RequestError> {
        Ok(Self { right: grant.right.parse()?, on: grant.on, prefix: grant.prefix })
    }
}

impl From<&User> for v1::User {
    fn from(user: &User) -> Self {
        let tokens = user.tokens.iter().map(|token| v1::Token {
            id: token.id.to_string(),
            created_at_micros: token.created_at.as_micros(),
            expires_at_micros: token.expires_at.map(Timestamp::as_micros),
        });
        Self {
            name: user.name.clone(),
            grants: user.all_grants().cloned().map(v1::Grant::from).collect(),
            tokens: tokens.collect(),
            is_disabled: user.is_disabled,
            has_password: user.password.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_options_come_back_as_they_were_sent() {
        let sent = v1::TableOptions {
            kind: "versioned".into(),
            partition: "before:/".into(),
            shard_key_rule: String::new(),
            ttl_ms: Some(60_000),
            keep_versions: Some(3),
            keep_for_ms: None,
            columns: vec![v1::Column {
                name: "price".into(),
                r#type: v1::ColumnType::Float.into(),
                logical_type: String::new(),
                nullable: true,
            }],
            key_template: Some("{product}/{store}".into()),
        };
        let options = TableOptions::try_from(sent.clone()).expect("options");
        let table = Table::new(TableId::new(16), "prices".into(), options);
        let message = v1::Table::from(&table);
        assert_eq!(message.options, Some(sent));
        assert_eq!(Table::try_from(message), Ok(table));
    }

    #[test]
    fn a_shard_key_travels_beside_a_rule_that_every_client_knows() {
        for partition in [Partition::Integer, Partition::Columns(2)] {
            let options = TableOptions { partition, ..TableOptions::default() };
            let message = v1::TableOptions::from(&options);
            assert_eq!(message.partition, "key");
            assert_eq!(TableOptions::try_from(message), Ok(options));
        }
    }

    #[test]
    fn empty_texts_stand_for_the_defaults() {
        let options = TableOptions::try_from(v1::TableOptions::default());
        assert_eq!(options, Ok(TableOptions::default()));
    }

    #[test]
    fn unknown_kinds_and_untyped_columns_are_refused() {
        let refused =
            |options| TableOptions::try_from(options).map_err(|error: RequestError| error.code());
        let kind = v1::TableOptions { kind: "graph".into(), ..Default::default() };
        assert_eq!(refused(kind), Err("invalid-table"));
        let columns = vec![v1::Column { name: "a".into(), ..Default::default() }];
        let untyped = v1::TableOptions { columns, ..Default::default() };
        assert_eq!(refused(untyped), Err("invalid-argument"));
    }

    #[test]
    fn less_than_a_millisecond_is_not_rounded_to_none() {
        let short = Duration::from_micros(1);
        let expiry = v1::Expiry::from(Expiry::After(short));
        assert_eq!(expiry.when, Some(v1::expiry::When::TtlMs(1)));
        let options = TableOptions { ttl: Some(short), ..TableOptions::default() };
        assert_eq!(v1::TableOptions::from(&options).ttl_ms, Some(1));
        let limits = FunctionLimits { time: short, ..FunctionLimits::default() };
        assert_eq!(v1::FunctionLimits::from(limits).time_ms, Some(1));
        assert_eq!(
            [Duration::ZERO, Duration::from_millis(5), Duration::MAX].map(millis),
            [0, 5, u64::MAX]
        );
    }

    #[test]
    fn an_expiry_says_when() {
        use v1::expiry::When;
        let read = |when| Expiry::try_from(v1::Expiry { when });
        assert_eq!(read(Some(When::Never(true))), Ok(Expiry::Never));
        assert!(read(Some(When::Never(false))).is_err());
        assert!(read(Some(When::TtlMs(0))).is_err());
        assert!(read(None).is_err());
    }

    #[test]
    fn functions_come_back_as_they_were_sent() {
        let function = Function {
            name: "longest".into(),
            kind: FunctionKind::Reduce,
            version: 3,
            digest: ModuleDigest::new([0xab; 32]),
            module_bytes: 17,
            limits: FunctionLimits { rows: 5, ..FunctionLimits::default() },
            deployed_at: Timestamp::from_micros(5),
        };
        assert_eq!(Function::try_from(v1::Function::from(&function)), Ok(function));
        assert!(Function::try_from(v1::Function::default()).is_err(), "it has no kind");
    }
}
