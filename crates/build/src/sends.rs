//! Generates the trait through which functions send calls to a service's write methods and effects.

use heck::ToSnakeCase;

use crate::methods::{Method, Runs, Service};

/// Generates the trait `{Service}Sends`, if the service has a method that can be sent.
///
/// The trait is in a module of its own and reaches the package through a glob import. A message, a
/// service or a Rust item of the same name therefore takes precedence instead of conflicting, and
/// the anonymous import keeps the trait's methods available in that case.
pub(crate) fn sends(Service { name, full_name, methods, .. }: &Service) -> String {
    let (module, name) = (format!("__{}_sends", name.to_snake_case()), format!("{name}Sends"));
    let sent = methods.iter().filter(|method| matches!(method.runs, Runs::Write(_) | Runs::Effect));
    let functions = sent.map(|Method { name: function, proto_name, request, .. }| {
        let outer = if *request == name { "super::" } else { "" };
        let head = format!(
            "        fn {function}(self, request: {outer}{request}) -> ::breccia::Sent<'s>"
        );
        let declared = format!("        /// Sends a call to `{proto_name}`.\n{head};\n");
        let made = format!(
            "{head} {{\n            \
             self.call(\"{full_name}\", \"{proto_name}\", &request)\n        }}\n"
        );
        (declared, made)
    });
    let (declared, made): (String, String) = functions.unzip();
    if declared.is_empty() {
        return String::new();
    }
    format!(
        r#"
#[allow(dead_code, unreachable_pub, unused_imports, clippy::all, clippy::pedantic)]
mod {module} {{
    use super::*;

    /// Sends to `{full_name}`, available on `tx.send()`, timers, `or_else()` and `effect.send()`.
    pub trait {name}<'s> {{
{declared}    }}

    impl<'s> {name}<'s> for ::breccia::Outgoing<'s> {{
{made}    }}
}}
#[allow(unreachable_pub, unused_imports)]
pub use self::{module}::{{{name} as _, *}};
"#
    )
}
