//! Keys and versions made from columns: `--key '{carrier}/{flight}' --version at`.

use std::fmt::Write;

use breccia_command::exit::Failure;
use breccia_command::units::parse_instant;
use breccia_transfer::exported::csv::KEY;
use breccia_types::Timestamp;

/// The name that stands for the line number in a template, unless the file has such a column.
pub(super) const LINE: &str = "_line";
/// The name that stands for the name of the file in a template.
pub(super) const FILE: &str = "_file";

/// How a row gets its key, and its version if it has one.
#[derive(Debug, Clone)]
pub(super) struct Keys {
    /// Each column of the key, with the text before it.
    parts: Vec<(String, String)>,
    /// The text after the last column.
    end: String,
    pub(super) version: Option<String>,
    /// Whether the file has a column with the name of the line number.
    has_line_column: bool,
    /// The names whose values are the same for all rows of the file.
    constants: Vec<(String, Option<String>)>,
    is_provisional: bool,
}

impl Keys {
    /// Reads a template: text with names of columns in braces; `{{` and `}}` stand for braces.
    pub(super) fn parse(template: &str, version: Option<String>) -> Result<Self, Failure> {
        let refuse = |reason: &str| {
            Err(Failure::usage(format!(
                "--key {template:?}: {reason}; put column names in braces, such as \
                 '{{carrier}}/{{flight}}'"
            )))
        };
        let (mut parts, mut text, mut rest) = (Vec::new(), String::new(), template.chars());
        while let Some(char) = rest.next() {
            match char {
                '{' | '}' if rest.as_str().starts_with(char) => text.extend(rest.next()),
                '{' => match rest.as_str().split_once('}') {
                    None => return refuse("a brace is not closed"),
                    Some(("", _)) => return refuse("a column has no name"),
                    Some((name, after)) => {
                        parts.push((std::mem::take(&mut text), name.to_owned()));
                        rest = after.chars();
                    }
                },
                '}' => return refuse("a closing brace has no opening brace"),
                other => text.push(other),
            }
        }
        if parts.is_empty() {
            return refuse("the template contains no column, so all rows would have the same key");
        }
        Ok(Self {
            parts,
            end: text,
            version,
            has_line_column: false,
            constants: Vec::new(),
            is_provisional: false,
        })
    }

    /// Returns keys that only name rows and reveal duplicates, because the node replaces them. The
    /// key of a row that lacks one of the columns is empty.
    pub(super) fn provisional(columns: &[String], version: Option<String>) -> Self {
        let separators = std::iter::once("").chain(std::iter::repeat("/")).map(str::to_owned);
        Self {
            parts: separators.zip(columns.iter().cloned()).collect(),
            end: String::new(),
            version,
            has_line_column: true,
            constants: Vec::new(),
            is_provisional: true,
        }
    }

    /// Returns the keys for a file in which these names have fixed values.
    pub(super) fn with_constants(&self, constants: Vec<(String, Option<String>)>) -> Self {
        Self { constants, ..self.clone() }
    }

    /// Whether the template contains this name.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.parts.iter().any(|(_, own)| own == name)
    }

    fn constant(&self, name: &str) -> Option<Option<&str>> {
        self.constants.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_deref())
    }

    /// The column of the file that holds the version.
    pub(super) fn version_column(&self) -> Option<&String> {
        self.version.as_ref().filter(|name| self.constant(name).is_none())
    }

    /// The columns of the key.
    pub(super) fn columns(&self) -> impl Iterator<Item = &String> {
        self.parts
            .iter()
            .map(|(_, name)| name)
            .filter(|name| !self.is_line_number(name) && self.constant(name).is_none())
    }

    /// The columns of the key, unless it also has the number of the line or the name of the file.
    pub(super) fn primary_key(&self) -> Option<Vec<String>> {
        let names = self.parts.iter().map(|(_, name)| name.clone());
        (!self.contains(LINE) && !self.contains(FILE)).then(|| names.collect())
    }

    fn is_line_number(&self, name: &str) -> bool {
        name == LINE && !self.has_line_column
    }

    /// The keys, if they were given and the file has their columns.
    pub(super) fn require(keys: Option<Self>, columns: &[String]) -> Result<Self, Failure> {
        let (all, first) = (columns.join(", "), columns.first().map_or("id", String::as_str));
        let Some(mut keys) = keys else {
            return Err(match first {
                KEY => Failure::fix(
                    "there are lines above the header of the export: remove them from the file",
                ),
                _ => Failure::usage(format!(
                    "no key template given: use --key with column names in braces, such as --key \
                     '{{{first}}}', or --key '{{{LINE}}}' for the line number; the columns of the \
                     file are {all}",
                )),
            });
        };
        keys.match_case(columns);
        if keys.is_provisional && keys.columns().any(|name| !columns.contains(name)) {
            keys.parts.clear();
        }
        let of_version = keys.version_column().map(|name| ("--version", name));
        let mut named = keys.columns().map(|name| ("--key", name)).chain(of_version);
        match named.find(|(_, name)| !columns.contains(name)) {
            Some((option, name)) => Err(Failure::fix(format!(
                "{option} names the column {name:?}, which the file does not have; its columns \
                 are {all}",
            ))),
            None => {
                let mut keys = keys.clone();
                keys.has_line_column = columns.iter().any(|name| name == LINE);
                keys.constants.retain(|(name, _)| !columns.contains(name));
                Ok(keys)
            }
        }
    }

    /// Replaces each unknown name with the only known one that differs from it just in case.
    fn match_case(&mut self, columns: &[String]) {
        let known = columns.iter().chain(self.constants.iter().map(|(name, _)| name));
        let names = self.parts.iter_mut().map(|(_, name)| name).chain(&mut self.version);
        for name in names.filter(|name| name.as_str() != LINE) {
            let lowercase = name.to_lowercase();
            let mut similar = known.clone().filter(|other| other.to_lowercase() == lowercase);
            if let Some(first) = similar.next()
                && similar.all(|other| other == first)
            {
                name.clone_from(first);
            }
        }
    }

    /// Replaces the contents of `key` with the key of a row, and returns its version. `field` gives
    /// the text of a column, unless it is missing.
    pub(super) fn write<T: AsRef<str>>(
        &self,
        key: &mut String,
        line: u64,
        field: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<Timestamp>, String> {
        let text_of = |name: &str, use_text: &mut dyn FnMut(&str)| match self.constant(name) {
            Some(constant) => constant.map(use_text),
            None => field(name).map(|text| use_text(text.as_ref())),
        };
        let version = self.version.as_ref().map(|name| {
            let mut parsed = None;
            text_of(name, &mut |text| parsed = Some(parse_instant(text)));
            let parsed = parsed.ok_or_else(|| format!("the version column {name} has no value"))?;
            parsed.map_err(|error| {
                format!("version column {name}: {error}; for local dates, use --date-format")
            })
        });
        let version = version.transpose()?;
        key.clear();
        for (before, name) in &self.parts {
            if self.is_line_number(name) {
                // The padding keeps the keys in the order of the lines.
                write!(key, "{before}{line:010}").map_err(|error| error.to_string())?;
                continue;
            }
            key.push_str(before);
            let found = text_of(name, &mut |text| key.push_str(text));
            if found.is_none() && self.is_provisional {
                key.clear();
                break;
            }
            found.ok_or_else(|| format!("the key column {name} has no value"))?;
        }
        key.push_str(&self.end);
        if let Some((_, name)) =
            self.parts.first().filter(|_| key.is_empty() && !self.is_provisional)
        {
            return Err(format!("the key column {name} has no value"));
        }
        Ok(version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Keys {
        fn of(
            &self,
            line: u64,
            field: impl Fn(&str) -> Option<&'static str>,
        ) -> Result<(String, Option<Timestamp>), String> {
            let mut key = String::new();
            self.write(&mut key, line, field).map(|version| (key, version))
        }
    }

    fn checked(template: &str) -> Result<Keys, Failure> {
        Keys::require(Some(Keys::parse(template, None)?), &["a", "b c"].map(str::to_owned))
    }

    #[test]
    fn a_template_puts_columns_between_text() {
        for (template, key) in
            [("{a}", "1"), ("{a}/{b c}", "1/2"), ("x{{{a}}}-{a}", "x{1}-1"), ("ü{b c}ü", "ü2ü")]
        {
            let keys = checked(template).expect(template);
            let made = keys.of(1, |name| Some(if name == "a" { "1" } else { "2" }));
            assert_eq!(made, Ok((key.into(), None)), "{template}");
        }
    }

    #[test]
    fn the_line_number_can_be_part_of_a_key_unless_a_column_has_its_name() {
        let numbered = checked("{a}/{_line}").expect("valid");
        assert_eq!(numbered.of(42, |_| Some("x")), Ok(("x/0000000042".into(), None)));
        let own = Keys::require(Keys::parse("{_line}", None).ok(), &[LINE.to_owned()]);
        assert_eq!(own.expect("valid").of(42, |_| Some("x")), Ok(("x".into(), None)));
    }

    #[test]
    fn what_is_no_template_is_refused() {
        for template in ["", "text", "{a", "a}", "{}", "{{a}}"] {
            assert!(Keys::parse(template, None).is_err(), "{template}");
        }
    }

    #[test]
    fn a_column_that_is_not_there_is_named_with_those_that_are() {
        let message = checked("{a}/{d}").expect_err("no d").to_string();
        assert!(message.contains("\"d\"") && message.contains("a, b c"), "{message}");
    }

    #[test]
    fn a_missing_part_of_the_key_is_named() {
        let reason = checked("{a}").expect("valid").of(1, |_| None::<&str>).expect_err("missing");
        assert!(reason.starts_with("the key column a "), "{reason}");
    }
}
