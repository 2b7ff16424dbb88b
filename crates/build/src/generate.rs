//! Generates the code of a service: a trait with its functions, and a server with one line per
//! method.

use std::fmt::Write;

use crate::extensions::extensions;
use crate::keys::{Key, KeyPart, Presence};
use crate::methods::{Method, Runs, Service};
use crate::sends::sends;

/// The crate from which generated services take their types.
const SERVICE: &str = "::breccia";

/// Generates the code of a service, which is appended to the messages.
pub(crate) fn service(service: &Service, descriptors: &str) -> String {
    let Service { name, full_name, comment, methods } = service;
    let mut code = String::new();
    let functions: String = methods.iter().map(function).collect();
    // A watch is added after the method that it watches.
    let (watches, others): (Vec<_>, Vec<_>) =
        methods.iter().partition(|method| matches!(method.runs, Runs::Watch(..)));
    let lines: String =
        others.into_iter().chain(watches).map(|it| line(it) + &options(it)).collect();
    let (later, sends, calls) = (later(service), sends(service), calls(service));
    let memory = match methods.iter().any(|method| matches!(method.runs, Runs::Route(..))) {
        true => {
            "    /// The in-memory state of a shard, which lasts while the same node leads it.\n    \
             type Memory: Default + Send + Sync + 'static;\n"
        }
        false => "",
    };
    let comment = match comment.is_empty() {
        true => format!("The functions of `{full_name}`."),
        false => comment.clone(),
    };
    // Writing to a `String` cannot fail.
    let _ = write!(
        code,
        r#"
{comment}pub trait {name}: Send + Sync + 'static {{
{memory}{functions}}}

/// Runs the functions of `{full_name}` on the nodes that store their rows.
pub struct {name}Server;

impl {name}Server {{
    /// Creates the service. `open` runs on each node at startup, and declares the tables.
    #[allow(clippy::new_ret_no_self)]
    pub fn new<S: {name}>(
        open: impl Fn(&mut ::breccia::Tables) -> S + Send + Sync + 'static,
    ) -> ::breccia::Service<S> {{
        const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/{descriptors}"));
        ::breccia::Service::new("{full_name}", DESCRIPTORS, open)
{lines}    }}
}}
{later}{sends}{calls}{extensions}"#,
        extensions = extensions(service),
        comment = documented(&comment, ""),
    );
    code
}

/// Generates the trait for scheduling calls to the write methods.
fn later(Service { name, full_name, methods, .. }: &Service) -> String {
    let writes: Vec<_> =
        methods.iter().filter(|method| matches!(method.runs, Runs::Write(_))).collect();
    if writes.is_empty() {
        return String::new();
    }
    let declared = writes.iter().map(|Method { name, proto_name, request, .. }| {
        format!(
            "    /// Schedules a call to `{proto_name}`.\n    \
             fn {name}(self, request: {request});\n"
        )
    });
    let made = writes.iter().map(|Method { name, proto_name, request, .. }| {
        format!(
            "    fn {name}(self, request: {request}) {{\n        \
             self.call(\"{full_name}\", \"{proto_name}\", &request);\n    }}\n"
        )
    });
    let (declared, made) = (declared.collect::<String>(), made.collect::<String>());
    format!(
        r#"
/// Scheduled calls to `{full_name}`, available on `tx.after(time)` and `tx.at(instant)`.
#[allow(dead_code)]
pub trait {name}Later {{
{declared}}}

impl {name}Later for ::breccia::Later<'_, '_> {{
{made}}}
"#
    )
}

/// Generates the trait through which `here` methods call other methods, if the service has any.
fn calls(Service { name, full_name, methods, .. }: &Service) -> String {
    if !methods.iter().any(|method| matches!(method.runs, Runs::Here)) {
        return String::new();
    }
    let single = methods.iter().filter(|method| !method.takes_stream && !method.gives_stream);
    let single = single.filter(|method| !matches!(method.runs, Runs::Effect));
    let functions = single.map(|method| {
        let Method { name, proto_name, request, reply, .. } = method;
        let head = format!(
            "    fn {name}(&self, request: {request}) -> \
             impl Future<Output = ::breccia::Result<{reply}>> + Send"
        );
        let declared = format!("    /// Calls `{proto_name}`.\n{head};\n");
        let made = format!(
            "{head} {{\n        self.call(\"{full_name}\", \"{proto_name}\", request)\n    }}\n"
        );
        (declared, made)
    });
    let (declared, made): (String, String) = functions.unzip();
    format!(
        r#"
/// Calls to `{full_name}` from `here` methods, available on `Cluster`.
#[allow(dead_code)]
pub trait {name}Calls {{
{declared}}}

impl {name}Calls for ::breccia::Cluster {{
{made}}}
"#
    )
}

/// Formats a comment as a doc comment.
pub(crate) fn documented(comment: &str, indent: &str) -> String {
    comment.lines().map(|line| format!("{indent}/// {}\n", line.trim())).collect()
}

fn function(method: &Method) -> String {
    let Method { name, comment, request, reply, .. } = method;
    let comment = documented(comment, "    ");
    let (view, reply) = match &method.runs {
        Runs::Watch(..) => return String::new(),
        Runs::Route(..) | Runs::Here | Runs::Effect => {
            let with = match method.runs {
                Runs::Here => "cluster: &::breccia::Cluster",
                Runs::Effect => "effect: &::breccia::Effect",
                _ => "memory: &Self::Memory",
            };
            return format!(
                "{comment}    fn {name}(&self, {with}, request: {request}) -> \
                 impl ::core::future::Future<Output = ::breccia::Result<{reply}>> + Send;\n"
            );
        }
        Runs::Write(_) => ("&mut ::breccia::Transaction<'_>", reply),
        Runs::Read(_) => ("&::breccia::Snapshot<'_>", reply),
        Runs::Reduce(partial) => ("&::breccia::Snapshot<'_>", partial),
    };
    let reply = match method.gives_stream {
        true => format!("impl Iterator<Item = ::breccia::Result<{reply}>>"),
        false => reply.clone(),
    };
    let argument = if matches!(method.runs, Runs::Write(_)) { "tx" } else { "view" };
    format!(
        "{comment}    fn {name}(&self, {argument}: {view}, request: {request}) -> \
         ::breccia::Result<{reply}>;\n"
    )
}

fn line(method: &Method) -> String {
    let Method { name, proto_name, request, reply, .. } = method;
    let (kind, key, function) = match &method.runs {
        Runs::Write(key) if method.takes_stream => ("write_each", key, format!("S::{name}")),
        Runs::Write(key) => ("write", key, format!("S::{name}")),
        Runs::Read(key) if method.gives_stream => {
            let function = format!(
                "|service: &S, view, request, replies| replies.send(service.{name}(view, request)?)"
            );
            ("stream", key, function)
        }
        Runs::Read(key) => ("read", key, format!("S::{name}")),
        Runs::Route(key, is_repeatable) => {
            let key = partition(key, SERVICE);
            return format!(
                "            .route(\"{proto_name}\", |request: &{request}| {key}, {is_repeatable}, \
                 |service: &S, memory: &S::Memory, request| \
                 ::std::boxed::Box::pin(service.{name}(memory, request)))\n"
            );
        }
        Runs::Here => {
            return format!(
                "            .here(\"{proto_name}\", |service: &S, cluster, request| \
                 ::std::boxed::Box::pin(service.{name}(cluster, request)))\n"
            );
        }
        Runs::Effect => {
            return format!(
                "            .effect(\"{proto_name}\", |service: &S, effect, request| \
                 ::std::boxed::Box::pin(S::{name}(service, effect, request)))\n"
            );
        }
        Runs::Watch(read, _) => {
            return format!("            .watch(\"{proto_name}\", \"{read}\")\n");
        }
        Runs::Reduce(partial) => {
            return format!(
                "            .reduce(\"{proto_name}\", S::{name}, <{reply} as From<{partial}>>::from)\n"
            );
        }
    };
    let partition = partition(key, SERVICE);
    let mut line = format!(
        "            .{kind}(\"{proto_name}\", |request: &{request}| {partition}, {function})\n"
    );
    if let Some(many) = &key.repeated {
        let _ = writeln!(
            line,
            "            .divide(\"{proto_name}\", |request: &{request}| {partition}, \
             |request: &mut {request}| &mut request.{many}, \
             <{reply} as ::breccia::Combine>::combine)"
        );
    }
    line
}

/// Generates the lines that set the options of a method.
fn options(Method { proto_name, runs, options, .. }: &Method) -> String {
    let mut lines = Vec::new();
    if let Runs::Write(key) | Runs::Read(key) | Runs::Route(key, _) = runs {
        let types: Vec<_> = key.parts.iter().map(|part| part.key_type).collect();
        lines.push(format!("keyed({proto_name:?}, &{types:?}, {})", key.buckets));
    }
    lines.extend(options.is_internal.then(|| format!("internal({proto_name:?})")));
    lines.extend(options.waits.then(|| format!("wait({proto_name:?})")));
    lines.extend(options.formerly.iter().map(|old| format!("formerly({proto_name:?}, {old:?})")));
    lines.extend(options.policy.iter().map(|it| format!("effect_policy({proto_name:?}, {it})")));
    lines.iter().map(|line| format!("            .{line}\n")).collect()
}

/// Generates the expression for a request's partition key, using the `Partition` type in `module`.
pub(crate) fn partition(Key { parts, buckets, .. }: &Key, module: &str) -> String {
    let types: Vec<_> = parts.iter().map(|part| part.key_type).collect();
    let names: Vec<_> = parts.iter().map(|part| part.path.as_str()).collect();
    let values: Vec<_> = parts.iter().map(|part| value(part, module)).collect();
    let (types, values) = match (types.as_slice(), values.as_slice()) {
        ([one], [value]) => ((*one).to_owned(), value.clone()),
        _ => (format!("({})", types.join(", ")), format!("({})", values.join(", "))),
    };
    let names = names.join(", ");
    match buckets {
        0 => format!("{module}::Partition::of::<{types}>(\"{names}\", {values})"),
        buckets => {
            format!("{module}::Partition::bucket_of::<{types}>(\"{names}\", {values}, {buckets})")
        }
    }
}

fn value(part: &KeyPart, module: &str) -> String {
    let mut value = "request".to_owned();
    for (at, (field, presence)) in part.fields.iter().enumerate() {
        let _ = write!(value, ".{field}");
        let borrow = match presence {
            Presence::Always => continue,
            Presence::Perhaps => "as_ref",
            Presence::Many => "first",
        };
        let missing = part.path.split('.').take(at + 1).collect::<Vec<_>>().join(".");
        let _ = write!(
            value,
            ".{borrow}().ok_or_else(|| {module}::Partition::missing(\"{missing}\"))?"
        );
    }
    let is_borrowed = part.fields.last().is_some_and(|(_, last)| *last != Presence::Always);
    if is_borrowed { value } else { format!("&{value}") }
}
