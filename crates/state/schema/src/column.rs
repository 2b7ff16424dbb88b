//! A column of a typed table.

use breccia_postgres_values::Scalar;
use breccia_postgres_values::cast::apply_modifier;
use breccia_types::{ColumnType, DecimalType};
use serde::{Deserialize, Serialize};

use crate::limits::PADDED_LENGTH_MAX;
use crate::{
    Domain, Error, Formula, Identity, Lineage, Locator, Modifier, ReadColumn, Result, SqlState,
    Type, Value,
};

/// A column of a typed table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Column {
    /// The id, which survives a rename.
    pub id: ColumnId,
    /// The name of the column, and of its member in the JSON that clients see.
    pub name: String,
    /// The type.
    #[serde(with = "type_name")]
    pub ty: Type,
    /// The length, precision or scale.
    pub modifier: Modifier,
    /// Whether every row must have a value.
    pub is_not_null: bool,
    /// The value that statements and imports supply. Shards never do.
    pub default: Option<ColumnDefault>,
    /// The counter that supplies values instead of a default.
    pub identity: Option<Identity>,
    /// The name of the identity's sequence, unless it is derived from the present names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<String>,
    /// How rows that are older than the name or the column have it.
    #[serde(default, skip_serializing_if = "Lineage::is_original")]
    pub lineage: Lineage,
    /// The domain, whose base type is `ty`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<Box<Domain>>,
    /// The expression that determines the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<Box<Generation>>,
}

/// The number of a column within its table, from 1. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ColumnId(pub u16);

/// The default of a column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ColumnDefault {
    /// The expression in SQL.
    pub sql: String,
    /// How to compute the expression without SQL.
    pub kind: DefaultKind,
}

/// How to compute a default without SQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DefaultKind {
    /// A constant, as the JSON that [`Column::encode`] writes.
    Constant(String),
    /// The current time.
    Now,
    /// A random UUID.
    Uuid,
    /// Any other expression, which only a statement can compute.
    Expression,
}

/// The expression of a generated column, whose value is stored like any other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Generation {
    /// The expression, which has the column's type.
    pub formula: Formula,
    /// Whether the column was declared `virtual`.
    pub is_virtual: bool,
}

impl Column {
    /// Creates a nullable column without a default.
    pub fn new(id: ColumnId, name: impl Into<String>, ty: Type, modifier: Modifier) -> Self {
        let (name, lineage) = (name.into(), Lineage::Original);
        Self {
            id,
            name,
            ty,
            modifier,
            is_not_null: false,
            default: None,
            identity: None,
            sequence: None,
            lineage,
            domain: None,
            generation: None,
        }
    }

    /// The column's own default, or else that of its domain.
    pub fn effective_default(&self) -> Option<&ColumnDefault> {
        self.default.as_ref().or_else(|| self.domain.as_ref()?.default.as_ref())
    }

    /// Computes the value of a generated column for a row, and adds the cost to `spent`.
    pub fn generate(&self, read: &mut ReadColumn<'_>, spent: &mut usize) -> Result<Option<Value>> {
        let Some(generation) = &self.generation else { return Ok(None) };
        let value = generation.formula.evaluate(read, spent);
        let value = value.and_then(|value| apply_modifier(value, self.ty, self.modifier, false));
        value.map(Some).map_err(|error| error.with_column(&self.name))
    }

    /// Where stored rows have the column.
    pub fn locator(&self) -> Locator {
        Locator { id: self.id.0, lineage: self.lineage.clone() }
    }

    /// The nearest type of an untyped table that holds every value of the column without loss.
    pub fn mirror_type(&self) -> ColumnType {
        match self.ty {
            Type::BOOL => ColumnType::Boolean,
            Type::INT2 | Type::INT4 | Type::INT8 => ColumnType::Integer,
            Type::FLOAT4 | Type::FLOAT8 => ColumnType::Float,
            Type::NUMERIC => decimal(self.modifier).map_or(ColumnType::Text, ColumnType::Decimal),
            Type::DATE => ColumnType::Date,
            Type::TIMESTAMP | Type::TIMESTAMPTZ => ColumnType::Timestamp,
            Type::JSON | Type::JSONB | Type { is_array: true, .. } => ColumnType::Json,
            _ => ColumnType::Text,
        }
    }

    /// Whether cells of the [mirror type](Self::mirror_type) compare and sort as the values do.
    pub fn is_mirror_exact(&self) -> bool {
        match self.ty {
            Type::NUMERIC => decimal(self.modifier).is_some(),
            Type::BPCHAR => self.modifier != Modifier::NONE,
            Type::FLOAT4 | Type::INTERVAL | Type::JSON | Type::JSONB => false,
            ty => !ty.is_array && !ty.is_enum(),
        }
    }

    /// The error `23502`, for a null in this column.
    #[cold]
    pub fn null_violation(&self) -> Error {
        let name = &self.name;
        let message = format!("null value in column \"{name}\" violates not-null constraint");
        Error::new(SqlState::NOT_NULL_VIOLATION, message).with_column(name)
    }

    /// The error `23502`, for a row that has no member for this column.
    #[cold]
    pub fn omission(&self) -> Error {
        let error = self.null_violation();
        if self.default.is_none() && self.identity.is_none() {
            return error;
        }
        let message = format!("{}; puts get no defaults, unlike SQL inserts", error.message());
        Error::new(error.state(), message).with_column(&self.name)
    }

    pub(crate) fn validate(&self) -> Result<()> {
        if !is_storable(self.ty) {
            return Err(Error::unsupported(format_args!("a column of type {}", self.ty)));
        }
        if self.ty.scalar == Scalar::Bpchar && self.modifier.length() > Some(PADDED_LENGTH_MAX) {
            let what = format!("character(n) with a length above {PADDED_LENGTH_MAX}");
            return Err(Error::unsupported(what).with_hint("Use varchar or text."));
        }
        for check in self.domain.iter().flat_map(|domain| &domain.checks) {
            check.program.validate()?;
        }
        self.identity.map_or(Ok(()), |identity| identity.validate(self.ty))
    }
}

/// Whether a column can have this type.
pub(crate) fn is_storable(ty: Type) -> bool {
    use Scalar::{Bool, Bpchar, Bytea, Json, Jsonb, Numeric, Text, Uuid, Varchar};
    let item = Type::of(ty.scalar);
    item.is_integer()
        || item.is_float()
        || item.is_datetime()
        || item.is_enum()
        || matches!(
            ty.scalar,
            Bool | Bpchar | Bytea | Json | Jsonb | Numeric | Text | Uuid | Varchar
        )
}

/// Whether values of this type are strings that are stored and compared as they are.
pub(crate) fn is_text(ty: Type) -> bool {
    matches!(ty, Type::TEXT | Type::VARCHAR)
}

/// The decimal type that equals a `numeric` with this modifier, if there is one.
pub(crate) fn decimal(modifier: Modifier) -> Option<DecimalType> {
    let precision = modifier.numeric_precision()?.try_into().ok()?;
    DecimalType::new(precision, modifier.numeric_scale()?.try_into().ok()?)
}

/// Serializes a built-in type as its name in PostgreSQL's catalog, which never changes, and an enum
/// as its definition.
pub(crate) mod type_name {
    use breccia_postgres_values::{EnumRef, Scalar};
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::Type;

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Stored {
        BuiltIn(String),
        Enum { definition: EnumRef, is_array: bool },
    }

    pub(crate) fn serialize<S: Serializer>(ty: &Type, to: S) -> Result<S::Ok, S::Error> {
        match ty.scalar {
            Scalar::Enum(definition) => {
                Stored::Enum { definition, is_array: ty.is_array }.serialize(to)
            }
            _ => to.serialize_str(ty.name()),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Type, D::Error> {
        match Stored::deserialize(from)? {
            Stored::BuiltIn(name) => {
                Type::from_name(&name).ok_or_else(|| Error::custom("unknown type"))
            }
            Stored::Enum { definition, is_array } => {
                Ok(Type { scalar: Scalar::Enum(definition), is_array })
            }
        }
    }
}
