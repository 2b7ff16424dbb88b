//! Reads the option of a method, and validates the settings that several kinds of methods share.

use std::collections::BTreeMap;

use prost_reflect::{DynamicMessage, MethodDescriptor, ServiceDescriptor, Value};

use crate::Error;
use crate::keys::Key;
use crate::methods::{Method, Runs, at};
use crate::policy::policy;

const REMEDY: &str = "specify where the method runs: option (breccia.write).key = \"FIELD\", \
     option (breccia.read).key = \"FIELD\", option (breccia.reduce) = {}, \
     option (breccia.route).key = \"FIELD\", option (breccia.here) = {}, \
     option (breccia.effect) = {} or option (breccia.watch).method = \"METHOD\"";

/// The option that determines where a method runs, as the `.proto` file declares it.
pub(crate) struct Declared {
    pub(crate) kind: Kind,
    fields: DynamicMessage,
}

/// The options in `breccia/options.proto`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Write,
    Read,
    Reduce,
    Route,
    Here,
    Effect,
    Watch,
}

/// The settings of a method that do not affect where it runs.
pub(crate) struct Options {
    pub(crate) is_internal: bool,
    pub(crate) waits: bool,
    /// The names of the method in earlier releases.
    pub(crate) formerly: Vec<String>,
    /// The expression for the policy of an effect, unless it has the default one.
    pub(crate) policy: Option<String>,
}

impl Declared {
    /// Finds the one option that determines where a method runs.
    pub(crate) fn of(method: &MethodDescriptor) -> Result<Self, Error> {
        let options = method.options();
        let mut found = options.extensions().filter_map(|(extension, value)| {
            let kind = match extension.full_name() {
                "breccia.write" => Kind::Write,
                "breccia.read" => Kind::Read,
                "breccia.reduce" => Kind::Reduce,
                "breccia.route" => Kind::Route,
                "breccia.here" => Kind::Here,
                "breccia.effect" => Kind::Effect,
                "breccia.watch" => Kind::Watch,
                _ => return None,
            };
            Some(Self { kind, fields: value.as_message()?.clone() })
        });
        match (found.next(), found.next()) {
            (Some(declared), None) => Ok(declared),
            (Some(_), Some(_)) => {
                Err(at(method, "several options specify where the method runs: keep only one"))
            }
            (None, _) => Err(at(method, REMEDY)),
        }
    }

    pub(crate) fn key(&self, method: &MethodDescriptor) -> Result<Key, Error> {
        Key::of(method, &self.text("key"), self.field("buckets", Value::as_u32))
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.field(name, |value| value.as_str().map(str::to_owned))
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.field(name, Value::as_bool)
    }

    pub(crate) fn number(&self, name: &str) -> u32 {
        self.field(name, Value::as_u32)
    }

    fn texts(&self, name: &str) -> Vec<String> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        self.field(name, |list| list.as_list()?.iter().map(text).collect())
    }

    /// Reads a field, or returns the default if this kind of option has no such field.
    fn field<T: Default>(&self, name: &str, read: impl FnOnce(&Value) -> Option<T>) -> T {
        self.fields.get_field_by_name(name).and_then(|value| read(&value)).unwrap_or_default()
    }
}

impl Options {
    /// Reads the settings of a method, and rejects those that would have no effect.
    pub(crate) fn of(
        method: &MethodDescriptor,
        declared: &Declared,
        runs: &Runs,
    ) -> Result<Self, Error> {
        let options = Self {
            is_internal: declared.flag("internal"),
            waits: declared.flag("wait"),
            formerly: declared.texts("formerly"),
            policy: policy(declared).map_err(|problem| at(method, &problem))?,
        };
        let problem = match runs {
            Runs::Read(_) if options.waits => {
                "a read method sends nothing that it could wait for: remove `wait`"
            }
            Runs::Read(_) if !options.formerly.is_empty() => {
                "calls to a read method are never scheduled: remove `formerly`"
            }
            Runs::Read(_) if options.is_internal && method.is_server_streaming() => {
                "only clients can call a method that returns a stream: remove `internal`"
            }
            Runs::Write(key)
                if options.waits && (key.repeated.is_some() || method.is_client_streaming()) =>
            {
                "only a method with a single request and a single key can wait for its sends: \
                 remove `wait`"
            }
            _ => return Ok(options),
        };
        Err(at(method, problem))
    }
}

/// Checks that each former name leads to exactly one method.
pub(crate) fn check_former_names(
    service: &ServiceDescriptor,
    methods: &[Method],
) -> Result<(), Error> {
    let mut successors = BTreeMap::new();
    for (described, method) in service.methods().zip(methods) {
        for old in &method.options.formerly {
            let is_name = !old.is_empty()
                && old.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
            let problem = if !is_name {
                "it is not a method name: give one name, without the service".to_owned()
            } else if methods.iter().any(|other| other.proto_name == *old) {
                "the service still has a method of that name: remove or rename it".to_owned()
            } else if let Some(other) = successors.insert(old, &method.proto_name) {
                format!("it is already a former name of {other}: keep only one")
            } else {
                continue;
            };
            return Err(at(&described, &format!("cannot use {old:?} for `formerly`: {problem}")));
        }
    }
    Ok(())
}
