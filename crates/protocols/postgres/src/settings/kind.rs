//! The kinds of values that settings take.

use breccia_postgres_values::limits::NAME_BYTES_MAX;
use breccia_postgres_values::{Error, Result, SqlState, Zone, text};

/// The names and sizes of units, from the base unit upward.
type Units = &'static [(&'static str, i32)];

pub(super) const TIME: Kind = Kind::Integer {
    min: 0,
    max: i32::MAX,
    units: &[("ms", 1), ("s", 1_000), ("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)],
};
pub(super) const MEMORY: Kind = Kind::Integer {
    min: 64,
    max: i32::MAX,
    units: &[("kB", 1), ("MB", 1 << 10), ("GB", 1 << 20), ("TB", 1 << 30)],
};

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Bool,
    Integer {
        min: i32,
        max: i32,
        units: Units,
    },
    /// A number that is not negative.
    Real,
    Choice(&'static [&'static str]),
    /// The name of the connection's own user.
    User,
    Text,
    /// Printable ASCII of at most the length of a name.
    Label,
    Zone,
    Encoding,
    DateStyle,
    /// PostgreSQL has other values of this kind, but only the initial one is supported.
    Fixed(&'static Kind),
    /// PostgreSQL has the values of the kind, but only those of the list are supported.
    Subset(&'static Kind, &'static [&'static str]),
    /// PostgreSQL does not let a connection change the setting either.
    ReadOnly(&'static Kind),
}

impl Kind {
    /// Returns the canonical form of a value. That of a quantity is a number of base units.
    pub(super) fn parse(self, name: &str, value: &str, initial: &str) -> Result<String> {
        let unsupported =
            || Error::unsupported(format_args!("the value \"{value}\" of parameter \"{name}\""));
        let lower = value.to_ascii_lowercase();
        let parsed = match self {
            Self::Bool => {
                text::parse_bool(value).map(|is_on| if is_on { "on" } else { "off" }.to_owned())
            }
            Self::Integer { min, max, units } => parse_quantity(value, units)
                .filter(|number| (min..=max).contains(number))
                .map(|number| number.to_string()),
            Self::Choice(choices) => choices.contains(&lower.as_str()).then_some(lower),
            Self::Real => {
                let number = value.trim().parse::<f64>().ok();
                number.filter(|it| it.is_finite() && *it >= 0.0).map(|it| it.to_string())
            }
            Self::Subset(kind, supported) => {
                let parsed = kind.parse(name, value, initial)?;
                if !supported.contains(&parsed.as_str()) {
                    return Err(
                        unsupported().with_hint(format!("Use \"{}\".", supported.join("\" or \"")))
                    );
                }
                Some(parsed)
            }
            Self::Text | Self::User => Some(value.to_owned()),
            Self::Label => Some(label(value)),
            Self::Zone => Some(Zone::from_setting(value)?.name().to_owned()),
            Self::Encoding => {
                match lower.replace(|char: char| !char.is_alphanumeric(), "").as_str() {
                    "utf8" | "unicode" => Some("UTF8".to_owned()),
                    // psql asks for this in the C locale. It means that nothing is converted.
                    "sqlascii" => Some("SQL_ASCII".to_owned()),
                    _ => {
                        return Err(
                            unsupported().with_hint("Use UTF8, as with PGCLIENTENCODING=UTF8.")
                        );
                    }
                }
            }
            Self::DateStyle => {
                let is_default = |part: &str| {
                    matches!(part.trim(), "iso" | "mdy" | "us" | "noneuropean" | "default")
                };
                if !lower.split(',').all(is_default) {
                    return Err(unsupported().with_hint("Use \"ISO, MDY\"."));
                }
                Some(initial.to_owned())
            }
            Self::Fixed(kind) => {
                if kind.parse(name, value, initial)? != initial {
                    return Err(unsupported().with_hint(format!("Use \"{initial}\".")));
                }
                Some(initial.to_owned())
            }
            Self::ReadOnly(_) => {
                return Err(Error::new(
                    SqlState::CANT_CHANGE_RUNTIME_PARAM,
                    format!("parameter \"{name}\" cannot be changed"),
                ));
            }
        };
        parsed.ok_or_else(|| {
            Error::invalid_parameter(format!("invalid value for parameter \"{name}\": \"{value}\""))
        })
    }

    /// Formats a canonical value for `show`, with the largest unit that divides it.
    pub(super) fn display(self, value: &str) -> String {
        if let Self::Integer { units, .. } = self
            && let Ok(number @ 1..) = value.parse::<i32>()
            && let Some((unit, size)) = units.iter().rfind(|(_, size)| number % size == 0)
        {
            return format!("{}{unit}", number / size);
        }
        value.to_owned()
    }

    pub(super) fn unit(self) -> Option<&'static str> {
        let Self::Integer { units, .. } = self else { return None };
        units.first().map(|(name, _)| *name)
    }

    pub(super) fn type_name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Integer { .. } => "integer",
            Self::Choice(_) => "enum",
            Self::Real => "real",
            Self::Text
            | Self::User
            | Self::Label
            | Self::Zone
            | Self::Encoding
            | Self::DateStyle => "string",
            Self::Fixed(kind) | Self::Subset(kind, _) | Self::ReadOnly(kind) => kind.type_name(),
        }
    }
}

fn parse_quantity(value: &str, units: Units) -> Option<i32> {
    let value = value.trim();
    let digits = value.trim_end_matches(char::is_alphabetic);
    let size = match value.strip_prefix(digits)? {
        "" => 1,
        unit => units.iter().find(|(name, _)| *name == unit)?.1,
    };
    // PostgreSQL reads a leading zero as the start of an octal number.
    if matches!(digits.trim_start_matches(['+', '-']).as_bytes(), [b'0', b'0'..=b'9', ..]) {
        return None;
    }
    // A fraction is rounded to the next smaller unit.
    let step =
        f64::from(units.iter().map(|(_, size)| *size).rfind(|&step| step < size).unwrap_or(1));
    let number = digits.trim_end().parse::<f64>().ok()? * f64::from(size);
    ((number / step).round_ties_even() * step).to_string().parse().ok()
}

fn label(value: &str) -> String {
    let mut label = String::new();
    for byte in value.bytes().take(value.floor_char_boundary(NAME_BYTES_MAX)) {
        if matches!(byte, b' '..=b'~') {
            label.push(byte.into());
        } else {
            label += &format!("\\x{byte:02x}");
        }
    }
    label
}

#[cfg(test)]
mod tests {
    use super::TIME;

    #[test]
    fn a_quantity_is_rounded_to_the_next_smaller_unit_and_octal_is_rejected() {
        let parse = |value| TIME.parse("statement_timeout", value, "0").ok();
        assert_eq!(parse("0.5001min").as_deref(), Some("30000"));
        assert_eq!(parse("0.5001s").as_deref(), Some("500"));
        assert_eq!(parse("0").as_deref(), Some("0"));
        assert_eq!(parse("010"), None);
    }
}
