//! The names of types, and the literals that start with one.

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type};

use super::TokenKind;
use super::ast::{Kind, Name, TypeName};
use super::parser::Parser;

/// The standard's names of types, and the catalog's. Longer phrases precede their prefixes.
const STANDARD_NAMES: &[(&str, &str)] = &[
    ("int", "int4"),
    ("integer", "int4"),
    ("smallint", "int2"),
    ("bigint", "int8"),
    ("real", "float4"),
    ("float", "float8"),
    ("double precision", "float8"),
    ("double", "float8"),
    ("decimal", "numeric"),
    ("dec", "numeric"),
    ("boolean", "bool"),
    ("character varying", "varchar"),
    ("char varying", "varchar"),
    ("character", "bpchar"),
    ("char", "bpchar"),
    ("nchar", "bpchar"),
    ("bit varying", "varbit"),
];

impl Parser<'_> {
    pub(crate) fn type_name(&mut self) -> Result<Box<TypeName>> {
        let word = self.peek();
        let mut ty = self.scalar_type()?;
        if matches!(word, "character" | "char" | "nchar")
            && ty.name.last == "bpchar"
            && ty.arguments.is_empty()
        {
            ty.arguments.push(1);
        }
        if word == "interval" {
            self.interval_units(&mut ty)?;
        }
        // PostgreSQL ignores the sizes and the number of dimensions.
        ty.is_array = self.eat("array");
        while self.eat("[") {
            self.take(TokenKind::Number);
            self.expect("]")?;
            ty.is_array = true;
        }
        Ok(ty)
    }

    /// Reads a literal such as `date '2026-01-31'`, if one comes next.
    pub(super) fn typed_literal(&mut self) -> Result<Option<Kind>> {
        let start = self.index;
        if let Ok(mut ty) = self.scalar_type() {
            let position = self.position();
            if let Some(text) = self.take(TokenKind::String) {
                if ty.name.last == "interval" {
                    self.interval_units(&mut ty)?;
                }
                return Ok(Some(Kind::Cast(Kind::String(text.to_owned()).at(position), ty)));
            }
        }
        self.index = start;
        Ok(None)
    }

    fn scalar_type(&mut self) -> Result<Box<TypeName>> {
        let position = self.position();
        let word = self.peek();
        let standard = match self.category() {
            None | Some('R') => return Err(self.unexpected()),
            Some('U') if word != "double" => None,
            _ => STANDARD_NAMES.iter().find(|(phrase, _)| self.eat(phrase)),
        };
        let mut name = match standard {
            Some((_, name)) => Name::plain(name),
            None => self.name()?,
        };
        let mut arguments =
            if self.peek() == "(" { self.enclosed_list(Self::integer)? } else { Vec::new() };
        if word == "float" {
            match std::mem::take(&mut arguments).as_slice() {
                [1..=24] => name = Name::plain("float4"),
                [] | [25..=53] => {}
                _ => {
                    return Err(
                        Error::invalid_parameter("a float must have 1 to 53 bits").at(position.0)
                    );
                }
            }
        }
        if matches!(word, "time" | "timestamp")
            && !self.eat("without time zone")
            && self.eat("with time zone")
        {
            name.last.push_str("tz");
        }
        Ok(Box::new(TypeName { name, arguments, position, ..TypeName::default() }))
    }

    fn interval_units(&mut self, ty: &mut TypeName) -> Result<()> {
        let is_unit =
            matches!(self.peek(), "year" | "month" | "day" | "hour" | "minute" | "second");
        if is_unit && ty.arguments.is_empty() {
            ty.units.push(self.label()?);
            if self.eat("to") {
                ty.units.push(self.label()?);
            }
            if self.peek() == "(" && ty.units.last().is_some_and(|unit| unit == "second") {
                ty.arguments = self.enclosed_list(Self::integer)?;
            }
        }
        Ok(())
    }

    pub(super) fn integer(&mut self) -> Result<i32> {
        let sign = if self.eat("-") { -1 } else { 1 };
        let number = self.take(TokenKind::Number).and_then(|digits| digits.parse::<i32>().ok());
        Ok(sign * number.ok_or_else(|| self.unexpected())?)
    }
}

impl TypeName {
    /// The modifier that this name gives to its type.
    pub(crate) fn modifier(&self, ty: Type) -> Result<Modifier> {
        let mut modifier = Modifier::new(ty, &self.arguments);
        if !self.units.is_empty() {
            modifier = modifier.and_then(|it| it.with_interval_fields(&self.units.join(" to ")));
        }
        self.position.locate(modifier)
    }

    pub(crate) fn resolve(&self) -> Result<Type> {
        let found = match self.name.last.as_str() {
            name if self.name.is_built_in() => Type::from_name(name),
            _ if self.name.qualifiers != ["information_schema"] => None,
            "sql_identifier" => Some(Type::NAME),
            "character_data" => Some(Type::VARCHAR),
            _ => None,
        };
        let found = found.map(|ty| if self.is_array { ty.array() } else { ty });
        found.filter(|ty| ty.oid() != 0).ok_or_else(|| {
            let message = format!("type \"{}\" does not exist", self.name);
            Error::new(SqlState::UNDEFINED_OBJECT, message).at(self.position.0)
        })
    }
}
