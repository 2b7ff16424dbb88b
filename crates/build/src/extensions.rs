//! Generates the traits that add a service's methods to the handles for results and unit tests.

use heck::ToSnakeCase;

use crate::methods::{Method, Runs, Service};

/// A type of the crate `breccia` that gets a trait named after it, such as `WalletStepResult`.
#[derive(Debug, Clone, Copy)]
enum Handle {
    StepResult,
    StepResults,
    AloneClient,
    AloneMocks,
}

/// Generates the traits. As in [`crate::sends::sends`], the program's own names take precedence.
pub(crate) fn extensions(service: &Service) -> String {
    let all = [Handle::StepResult, Handle::StepResults, Handle::AloneClient, Handle::AloneMocks];
    all.into_iter().map(|handle| extension(service, handle)).collect()
}

fn extension(
    Service { name: service, full_name, methods, .. }: &Service,
    handle: Handle,
) -> String {
    let name = format!("{service}{handle:?}");
    let module = format!("__{}", name.to_snake_case());
    let functions = methods.iter().filter(|method| handle.has(method));
    let (declared, made): (String, String) =
        functions.map(|method| handle.function(full_name, &name, method)).unzip();
    if declared.is_empty() {
        return String::new();
    }
    let (purpose, is_generic) = match handle {
        Handle::StepResult => ("`tx.result()` and `effect.result()`", false),
        Handle::StepResults => ("`tx.results()` and `effect.results()`", false),
        Handle::AloneClient => ("`alone.client()`", true),
        Handle::AloneMocks => ("`alone.mock()`", true),
    };
    let implementation = match is_generic {
        true => format!("impl<__S: super::{service}> {name} for ::breccia::{handle:?}<'_, __S>"),
        false => format!("impl {name} for ::breccia::{handle:?}<'_>"),
    };
    format!(
        r#"
#[allow(dead_code, unreachable_pub, unused_imports, clippy::all, clippy::pedantic)]
mod {module} {{
    use super::*;

    /// The methods of `{full_name}` on {purpose}.
    pub trait {name} {{
{declared}    }}

    {implementation} {{
{made}    }}
}}
#[allow(unreachable_pub, unused_imports)]
pub use self::{module}::{{{name} as _, *}};
"#
    )
}

impl Handle {
    const fn has(self, method: &Method) -> bool {
        match self {
            Self::StepResult | Self::StepResults => {
                matches!(method.runs, Runs::Write(_) | Runs::Effect)
            }
            Self::AloneClient => {
                !method.gives_stream
                    && matches!(method.runs, Runs::Write(_) | Runs::Read(_) | Runs::Reduce(_))
            }
            Self::AloneMocks => matches!(method.runs, Runs::Effect),
        }
    }

    /// Generates the declaration and the definition of a function of the trait `own`.
    fn function(self, service: &str, own: &str, method: &Method) -> (String, String) {
        let Method { name, proto_name, request, reply, .. } = method;
        let [request, reply] =
            [request, reply].map(|it| if it == own { format!("super::{it}") } else { it.clone() });
        let target = format!("self, {service:?}, {proto_name:?}");
        let (comment, signature, body) = match self {
            Self::StepResult => (
                "The response of the last earlier step that called",
                format!("(self) -> ::breccia::Result<{reply}>"),
                format!("of({target})"),
            ),
            Self::StepResults => (
                "The responses of the earlier steps that called",
                format!("(self) -> ::breccia::Result<::std::vec::Vec<{reply}>>"),
                format!("of({target})"),
            ),
            Self::AloneClient => (
                "Calls",
                format!("(self, request: {request}) -> ::breccia::Result<{reply}>"),
                format!("call({target}, request)"),
            ),
            Self::AloneMocks => (
                "Replaces the function of",
                format!(
                    "(self, mock: impl ::core::ops::Fn(&::breccia::Effect, {request}) -> \
                     ::breccia::Result<{reply}> + ::core::marker::Send + ::core::marker::Sync + \
                     'static)"
                ),
                format!("replace({target}, mock)"),
            ),
        };
        let head = format!("        fn {name}{signature}");
        let declared = format!("        /// {comment} `{proto_name}`.\n{head};\n");
        (declared, format!("{head} {{\n            Self::{body}\n        }}\n"))
    }
}
