//! Generates the client of a service, with one function per public method. Calls go directly to the
//! leader of their key.

use crate::generate::{documented, partition};
use crate::methods::{Method, Runs, Service};

/// Generates the code of a client, which is appended to the messages. `module` is the path of the
/// client crate.
pub(crate) fn client(Service { name, full_name, methods, .. }: &Service, module: &str) -> String {
    let public = methods.iter().filter(|method| method.is_public());
    let functions: String = public.map(|it| function(full_name, it, module)).collect();
    format!(
        r#"
/// A client for `{full_name}`. It sends each call directly to the leader of its key, and retries
/// requests that are safe to retry.
#[derive(Debug, Clone)]
pub struct {name}Client(pub {module}::Client);

#[allow(dead_code)]
impl {name}Client {{
{functions}}}
"#
    )
}

fn function(service: &str, method: &Method, module: &str) -> String {
    let Method { name, proto_name, comment, request, reply, .. } = method;
    let (kind, key) = match &method.runs {
        Runs::Write(key) if method.takes_stream => ("WritesEach", Some(key)),
        Runs::Write(key) => ("Writes", Some(key)),
        Runs::Read(key) if method.gives_stream => ("ReadsEach", Some(key)),
        Runs::Read(key) => ("Reads", Some(key)),
        Runs::Reduce(_) => ("Reads", None),
        Runs::Route(key, true) => ("Repeats", Some(key)),
        Runs::Route(key, false) => ("Asks", Some(key)),
        Runs::Here | Runs::Effect => ("Asks", None),
        Runs::Watch(_, key) => ("Watches", Some(key)),
    };
    let comment = match comment.is_empty() {
        true => format!("Calls `{proto_name}`."),
        false => comment.clone(),
    };
    let comment = documented(&comment, "    ");
    let of = format!("{module}::service");
    let made = format!("{of}::Call::new(&self.0, \"/{service}/{proto_name}\"");
    if method.takes_stream {
        return format!(
            "{comment}    pub fn {name}<I>(&self, requests: I) -> {module}::Request<{of}::Call<I, {reply}, {of}::{kind}>>\n    \
             where\n        I: IntoIterator<Item = {request}> + Clone + Send + 'static,\n        \
             I::IntoIter: Send,\n    {{\n        {made}, None, requests)\n    }}\n"
        );
    }
    // A split request has keys with different leaders.
    let slot = match key.filter(|key| key.repeated.is_none()) {
        Some(key) => {
            let partition = partition(key, &of);
            format!("{of}::slot(&request, |request: &{request}| {partition})")
        }
        None => "None".to_owned(),
    };
    format!(
        "{comment}    pub fn {name}(&self, request: {request}) -> \
         {module}::Request<{of}::Call<{request}, {reply}, {of}::{kind}>> {{\n        \
         let slot = {slot};\n        {made}, slot, request)\n    }}\n"
    )
}
