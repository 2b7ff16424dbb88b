//! The types, with their names and OIDs in PostgreSQL's catalog.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Enum, EnumRef, Modifier, Pattern, quote_identifier};

/// A scalar type, or a one-dimensional array of it. `Display` gives the name in SQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Type {
    /// The type itself, or the type of the array's elements.
    pub scalar: Scalar,
    /// Whether the type is an array. It is false for `int2vector` and `oidvector`.
    pub is_array: bool,
}

struct Entry {
    name: &'static str,
    array_name: &'static str,
    oid: u32,
    array_oid: u32,
    length: i16,
    category: char,
}

macro_rules! scalars {
    ($($variant:ident $constant:ident $name:literal $oid:literal $array_oid:literal,
        $length:literal $category:literal;)*) => {
        /// A type that is not an array.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum Scalar {
            $(#[doc = concat!("`", $name, "`.")] $variant,)*
            /// A type that a user has defined as an enum.
            Enum(EnumRef),
        }

        impl Scalar {
            const ALL: &[Self] = &[$(Self::$variant),*];

            fn entry(self) -> &'static Entry {
                match self {
                    $(Self::$variant => &Entry {
                        name: $name,
                        array_name: concat!("_", $name),
                        oid: $oid,
                        array_oid: $array_oid,
                        length: $length,
                        category: $category,
                    },)*
                    Self::Enum(_) => &Entry {
                        name: "anyenum",
                        array_name: "anyarray",
                        oid: 3500,
                        array_oid: 2277,
                        length: 4,
                        category: 'E',
                    },
                }
            }
        }

        impl Type {
            $(#[doc = concat!("`", $name, "`.")]
            pub const $constant: Self = Self::of(Scalar::$variant);)*
        }

        impl Pattern {
            $(#[doc = concat!("Exactly `", $name, "`.")]
            pub const $constant: Self = Self::Exact(Type::$constant);)*
        }
    };
}

scalars! {
    Unknown      UNKNOWN      "unknown"       705    0, -2 'X';
    Void         VOID         "void"         2278    0,  4 'P';
    Bool         BOOL         "bool"           16 1000,  1 'B';
    Int2         INT2         "int2"           21 1005,  2 'N';
    Int4         INT4         "int4"           23 1007,  4 'N';
    Int8         INT8         "int8"           20 1016,  8 'N';
    Float4       FLOAT4       "float4"        700 1021,  4 'N';
    Float8       FLOAT8       "float8"        701 1022,  8 'N';
    Numeric      NUMERIC      "numeric"      1700 1231, -1 'N';
    Text         TEXT         "text"           25 1009, -1 'S';
    Varchar      VARCHAR      "varchar"      1043 1015, -1 'S';
    Bpchar       BPCHAR       "bpchar"       1042 1014, -1 'S';
    Name         NAME         "name"           19 1003, 64 'S';
    Char         CHAR         "char"           18 1002,  1 'Z';
    Bytea        BYTEA        "bytea"          17 1001, -1 'U';
    Date         DATE         "date"         1082 1182,  4 'D';
    Time         TIME         "time"         1083 1183,  8 'D';
    Timestamp    TIMESTAMP    "timestamp"    1114 1115,  8 'D';
    Timestamptz  TIMESTAMPTZ  "timestamptz"  1184 1185,  8 'D';
    Interval     INTERVAL     "interval"     1186 1187, 16 'T';
    Uuid         UUID         "uuid"         2950 2951, 16 'U';
    Json         JSON         "json"          114  199, -1 'U';
    Jsonb        JSONB        "jsonb"        3802 3807, -1 'U';
    Oid          OID          "oid"            26 1028,  4 'N';
    Regclass     REGCLASS     "regclass"     2205 2210,  4 'N';
    Regtype      REGTYPE      "regtype"      2206 2211,  4 'N';
    Regproc      REGPROC      "regproc"        24 1008,  4 'N';
    Regnamespace REGNAMESPACE "regnamespace" 4089 4090,  4 'N';
    Regrole      REGROLE      "regrole"      4096 4097,  4 'N';
    Int2Vector   INT2_VECTOR  "int2vector"     22 1006, -1 'A';
    OidVector    OID_VECTOR   "oidvector"      30 1013, -1 'A';
    Record       RECORD       "record"       2249 2287, -1 'P';
    NodeTree     NODE_TREE    "pg_node_tree"  194    0, -1 'Z';
    AclItem      ACL_ITEM     "aclitem"      1033 1034, 16 'U';
    Xid          XID          "xid"            28 1011,  4 'U';
    Lsn          LSN          "pg_lsn"       3220 3221,  8 'U';
    Inet         INET         "inet"          869 1041, -1 'I';
    AnyArray     ANY_ARRAY    "anyarray"     2277    0, -1 'P';
    Regprocedure REGPROCEDURE "regprocedure" 2202 2207,  4 'N';
}

impl Type {
    /// The type that is `scalar` itself.
    pub const fn of(scalar: Scalar) -> Self {
        Self { scalar, is_array: false }
    }

    /// The array type with these elements. An array type is its own array type.
    pub const fn array(self) -> Self {
        Self { scalar: self.scalar, is_array: true }
    }

    /// The type of the elements of an array or a vector.
    pub fn element(self) -> Option<Self> {
        match self {
            Self::INT2_VECTOR => Some(Self::INT2),
            Self::OID_VECTOR => Some(Self::OID),
            _ => self.is_array.then_some(Self::of(self.scalar)),
        }
    }

    /// The definition of an enum, or of the elements of an array of enums.
    pub fn enumeration(self) -> Option<&'static Enum> {
        if let Scalar::Enum(reference) = self.scalar { Some(reference.get()) } else { None }
    }

    /// Whether the type is an enum. Arrays do not count.
    pub const fn is_enum(self) -> bool {
        matches!(self, Self { scalar: Scalar::Enum(_), is_array: false })
    }

    /// Every built-in type, including the arrays.
    pub fn all() -> impl Iterator<Item = Self> {
        let scalars = Scalar::ALL.iter().copied().map(Self::of);
        scalars.clone().chain(scalars.map(Self::array).filter(|ty| ty.oid() != 0))
    }

    /// Finds a type by its OID.
    pub fn from_oid(oid: u32) -> Option<Self> {
        Self::all().find(|ty| ty.oid() == oid)
    }

    /// Finds a type by its `typname`, such as `int4` or `_text`.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::all().find(|ty| ty.name() == name)
    }

    /// The OID, or 0 for an array type that PostgreSQL lacks, such as `void[]`.
    pub fn oid(self) -> u32 {
        if let Some(own) = self.enumeration() {
            return own.oid.saturating_add(self.is_array.into());
        }
        let entry = self.scalar.entry();
        if self.is_array { entry.array_oid } else { entry.oid }
    }

    /// The `typname`.
    pub fn name(self) -> &'static str {
        let entry = self.scalar.entry();
        if self.is_array { entry.array_name } else { entry.name }
    }

    /// The `typlen`: a size in bytes, or a negative number if the size varies.
    pub fn length(self) -> i16 {
        if self.is_array { -1 } else { self.scalar.entry().length }
    }

    /// The `typcategory`.
    pub fn category(self) -> char {
        let category = self.scalar.entry().category;
        if self.is_array && category != 'P' { 'A' } else { category }
    }

    /// Whether overload resolution prefers the type within its category.
    pub fn is_preferred(self) -> bool {
        use Scalar::{Bool, Float8, Inet, Interval, Oid, Text, Timestamptz};
        !self.is_array
            && matches!(self.scalar, Bool | Float8 | Inet | Interval | Oid | Text | Timestamptz)
    }

    /// Whether values can be sorted and grouped.
    pub fn is_ordered(self) -> bool {
        !matches!(self.scalar, Scalar::Json | Scalar::Void)
    }

    /// Whether the type is `smallint`, `integer` or `bigint`.
    pub fn is_integer(self) -> bool {
        matches!(self, Self::INT2 | Self::INT4 | Self::INT8)
    }

    /// Whether the type is `real` or `double precision`.
    pub fn is_float(self) -> bool {
        matches!(self, Self::FLOAT4 | Self::FLOAT8)
    }

    /// Whether the type is a date, a time, a timestamp or an interval.
    pub fn is_datetime(self) -> bool {
        matches!(self.category(), 'D' | 'T')
    }

    /// Whether the type names objects of the catalog, as `regclass` does. Arrays do not count.
    pub fn is_object(self) -> bool {
        matches!(
            self,
            Self::REGCLASS
                | Self::REGTYPE
                | Self::REGPROC
                | Self::REGPROCEDURE
                | Self::REGNAMESPACE
                | Self::REGROLE
        )
    }

    /// The name in SQL with a modifier, as `format_type` gives it: `numeric(10,2)[]`.
    pub fn format(self, modifier: Modifier) -> String {
        let arguments = match (self.scalar, modifier.numeric_scale()) {
            _ if modifier.0 < 0 => None,
            (Scalar::Numeric, Some(scale)) => {
                modifier.numeric_precision().map(|precision| format!("({precision},{scale})"))
            }
            (Scalar::Varchar | Scalar::Bpchar, _) => modifier.length().map(|n| format!("({n})")),
            (Scalar::Time | Scalar::Timestamp | Scalar::Timestamptz | Scalar::Interval, _) => {
                modifier.time_precision().map(|digits| format!("({digits})"))
            }
            _ => None,
        };
        if self.scalar == Scalar::Bpchar && arguments.is_none() {
            return format!("bpchar{}", self.brackets());
        }
        let arguments = arguments.unwrap_or_default();
        match modifier.interval_fields().filter(|_| self.scalar == Scalar::Interval) {
            Some(fields) => self.sql_name(&format!(" {fields}{arguments}")),
            None => self.sql_name(&arguments),
        }
    }

    fn sql_name(self, arguments: &str) -> String {
        if let Some(own) = self.enumeration() {
            return [&quote_identifier(&own.name), self.brackets()].concat();
        }
        let name = match self.scalar {
            Scalar::Bool => "boolean",
            Scalar::Int2 => "smallint",
            Scalar::Int4 => "integer",
            Scalar::Int8 => "bigint",
            Scalar::Float4 => "real",
            Scalar::Float8 => "double precision",
            Scalar::Varchar => "character varying",
            Scalar::Bpchar => "character",
            Scalar::Char => "\"char\"",
            Scalar::Timestamptz => "timestamp",
            scalar => scalar.entry().name,
        };
        let zone = match self.scalar {
            Scalar::Time | Scalar::Timestamp => " without time zone",
            Scalar::Timestamptz => " with time zone",
            _ => "",
        };
        [name, arguments, zone, self.brackets()].concat()
    }

    fn brackets(self) -> &'static str {
        if self.is_array { "[]" } else { "" }
    }
}

impl From<Scalar> for Type {
    fn from(scalar: Scalar) -> Self {
        Self::of(scalar)
    }
}

impl fmt::Display for Type {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.sql_name(""))
    }
}
