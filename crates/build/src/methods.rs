//! Reads and validates the options that determine where each method runs.

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor, MethodDescriptor, ServiceDescriptor};

use crate::Error;
use crate::keys::Key;
use crate::options::{self, Declared, Options};

/// A service to generate.
pub(crate) struct Service {
    /// The name of the Rust trait.
    pub(crate) name: String,
    /// The full name in the `.proto` file.
    pub(crate) full_name: String,
    pub(crate) comment: String,
    pub(crate) methods: Vec<Method>,
}

/// A method to generate.
pub(crate) struct Method {
    /// The name of the Rust function.
    pub(crate) name: String,
    /// The name in the `.proto` file.
    pub(crate) proto_name: String,
    pub(crate) comment: String,
    pub(crate) request: String,
    pub(crate) reply: String,
    pub(crate) runs: Runs,
    pub(crate) options: Options,
    /// Whether the method accepts a stream of requests.
    pub(crate) takes_stream: bool,
    /// Whether the method returns a stream of responses.
    pub(crate) gives_stream: bool,
}

/// Where a method runs.
pub(crate) enum Runs {
    Write(Key),
    Read(Key),
    /// A reduce method, with the type of its partial results.
    Reduce(String),
    /// A route method, with its key and whether it is safe to retry.
    Route(Key, bool),
    Here,
    Effect,
    /// A watch, with the name and the key of the read method that it watches.
    Watch(String, Key),
}

impl Method {
    /// Whether clients can call the method.
    pub(crate) const fn is_public(&self) -> bool {
        !self.options.is_internal && !matches!(self.runs, Runs::Effect)
    }
}

/// The package of the types that come with protobuf.
pub(crate) const WELL_KNOWN: &str = "google.protobuf";

/// Reads a service.
pub(crate) fn of(service: &ServiceDescriptor) -> Result<Service, Error> {
    let file = service.parent_file();
    if file.package_name().is_empty() {
        let reason = "the file has no package: declare one, such as `package shop.v1;`";
        return Err(Error::of(file.name(), reason));
    }
    let methods = service.methods().map(|method| method_of(&method));
    let methods: Vec<_> = methods.collect::<Result<_, _>>()?;
    options::check_former_names(service, &methods)?;
    Ok(Service {
        name: service.name().to_upper_camel_case(),
        full_name: service.full_name().to_owned(),
        comment: comment(file.file_descriptor_proto(), service.path()),
        methods,
    })
}

/// Rejects messages that have fields from other packages, because the code of each package is
/// self-contained.
pub(crate) fn check_fields(pool: &DescriptorPool, package: &str) -> Result<(), Error> {
    for message in pool.all_messages().filter(|message| message.package_name() == package) {
        for field in message.fields() {
            let (of, name) = match field.kind() {
                Kind::Message(of) => (of.package_name().to_owned(), of.full_name().to_owned()),
                Kind::Enum(of) => (of.package_name().to_owned(), of.full_name().to_owned()),
                _ => continue,
            };
            if of != package && of != WELL_KNOWN {
                let file = message.parent_file();
                let reason = format!(
                    "{}.{} has the type {name}: a service can use only types from its own package, \
                     {package}",
                    message.name(),
                    field.name()
                );
                return Err(Error::of(file.name(), reason));
            }
        }
    }
    Ok(())
}

/// The name of the Rust module for one component of a package name.
pub(crate) fn module_name(part: &str) -> String {
    identifier(&part.to_snake_case())
}

fn method_of(method: &MethodDescriptor) -> Result<Method, Error> {
    let declared = Declared::of(method)?;
    let runs = runs(method, &declared)?;
    let (takes_stream, gives_stream) = (method.is_client_streaming(), method.is_server_streaming());
    match &runs {
        Runs::Write(_) if !gives_stream => {}
        Runs::Read(Key { repeated: None, .. }) if !takes_stream => {}
        Runs::Read(_) if !takes_stream && !gives_stream => {}
        Runs::Route(Key { repeated: Some(_), .. }, _) => {
            return Err(at(method, "only write and read methods can be split by a repeated field"));
        }
        Runs::Watch(..) if !takes_stream && gives_stream => {}
        Runs::Watch(..) => {
            let reason = "a watch accepts one request and returns a stream: declare it with \
                          `returns (stream RESPONSE)`";
            return Err(at(method, reason));
        }
        Runs::Reduce(_) | Runs::Route(..) | Runs::Here | Runs::Effect
            if !takes_stream && !gives_stream => {}
        _ => {
            let reason = "only a write method can accept a stream, and only a read method with a \
                          single key can return one";
            return Err(at(method, reason));
        }
    }
    let file = method.parent_service().parent_file();
    Ok(Method {
        name: identifier(&method.name().to_snake_case()),
        proto_name: method.name().to_owned(),
        comment: comment(file.file_descriptor_proto(), method.path()),
        request: type_of(method, &method.input())?,
        reply: type_of(method, &method.output())?,
        options: Options::of(method, &declared, &runs)?,
        runs,
        takes_stream,
        gives_stream,
    })
}

/// Determines where a method runs.
fn runs(method: &MethodDescriptor, declared: &Declared) -> Result<Runs, Error> {
    let key = || declared.key(method);
    Ok(match declared.kind {
        options::Kind::Write => Runs::Write(key()?),
        options::Kind::Read => Runs::Read(key()?),
        options::Kind::Route => Runs::Route(key()?, declared.flag("repeatable")),
        options::Kind::Reduce => Runs::Reduce(partial_of(method, &declared.text("partial"))?),
        options::Kind::Here => Runs::Here,
        options::Kind::Effect => Runs::Effect,
        options::Kind::Watch => watch_of(method, declared.text("method"))?,
    })
}

/// Checks that a watch matches the read method that it names.
fn watch_of(watch: &MethodDescriptor, name: String) -> Result<Runs, Error> {
    let mut reads = Vec::new();
    for method in watch.parent_service().methods() {
        let declared = Declared::of(&method)?;
        if declared.kind == options::Kind::Read && !method.is_server_streaming() {
            let key = declared.key(&method)?;
            reads.extend(key.repeated.is_none().then_some((method, key)));
        }
    }
    let names: Vec<_> = reads.iter().map(|(read, _)| read.name()).collect();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let Some((read, key)) = reads.into_iter().find(|(read, _)| read.name() == name) else {
        let reason = format!(
            "cannot watch {name:?}: name a read method of this service that has a single key and a \
             single response (available methods: {names})"
        );
        return Err(at(watch, &reason));
    };
    let (request, reply) = (read.input(), read.output());
    if watch.input() != request || watch.output() != reply {
        let reason = format!(
            "a watch must have the same messages as {name}: declare it as `rpc {}({}) returns \
             (stream {})`",
            watch.name(),
            request.name(),
            reply.name()
        );
        return Err(at(watch, &reason));
    }
    Ok(Runs::Watch(name, key))
}

fn partial_of(method: &MethodDescriptor, name: &str) -> Result<String, Error> {
    let reply = method.output();
    if name.is_empty() {
        return type_of(method, &reply);
    }
    let pool = method.parent_pool();
    let package = method.parent_service().parent_file().package_name().to_owned();
    let found = pool.get_message_by_name(&format!("{package}.{name}"));
    let missing = || at(method, &format!("there is no message {name:?} in the package {package}"));
    type_of(method, &found.ok_or_else(missing)?)
}

/// The type of a message of the same package, or of one that comes with protobuf.
fn type_of(method: &MethodDescriptor, message: &MessageDescriptor) -> Result<String, Error> {
    let package = method.parent_service().parent_file().package_name().to_owned();
    if message.package_name() == WELL_KNOWN {
        return Ok(match message.name() {
            "Empty" => "()".to_owned(),
            "BoolValue" => "bool".to_owned(),
            "BytesValue" => "Vec<u8>".to_owned(),
            "DoubleValue" => "f64".to_owned(),
            "FloatValue" => "f32".to_owned(),
            "Int32Value" => "i32".to_owned(),
            "Int64Value" => "i64".to_owned(),
            "StringValue" => "String".to_owned(),
            "UInt32Value" => "u32".to_owned(),
            "UInt64Value" => "u64".to_owned(),
            name => format!("::prost_types::{name}"),
        });
    }
    if message.package_name() != package {
        let name = message.full_name();
        let reason =
            format!("{name} is from another package: define a message in {package} instead");
        return Err(at(method, &reason));
    }
    let mut path = vec![message.name().to_upper_camel_case()];
    let mut parent = message.parent_message();
    while let Some(outer) = parent {
        path.insert(0, identifier(&outer.name().to_snake_case()));
        parent = outer.parent_message();
    }
    Ok(path.join("::"))
}

/// Creates an error that gives the file, the line and the name of the method.
pub(crate) fn at(method: &MethodDescriptor, reason: &str) -> Error {
    let file = method.parent_service().parent_file();
    let proto = file.file_descriptor_proto();
    let info = proto.source_code_info.iter().flat_map(|info| &info.location);
    let line = info.filter(|location| location.path == method.path());
    let line = line.filter_map(|location| location.span.first()).next().map_or(0, |line| line + 1);
    Error(format!("{}:{line}: {}: {reason}", file.name(), method.name()))
}

/// The leading comment of the item at `path`.
fn comment(file: &prost_reflect::prost_types::FileDescriptorProto, path: &[i32]) -> String {
    let mut info = file.source_code_info.iter().flat_map(|info| &info.location);
    let found = info.find(|location| location.path == path);
    found.map_or_else(String::new, |location| location.leading_comments().trim().to_owned())
}

/// Escapes a name that is a Rust keyword.
pub(crate) fn identifier(name: &str) -> String {
    match name {
        "self" | "super" | "crate" | "extern" => format!("{name}_"),
        "as" | "break" | "const" | "continue" | "else" | "enum" | "false" | "fn" | "for" | "if"
        | "impl" | "in" | "let" | "loop" | "match" | "mod" | "move" | "mut" | "pub" | "ref"
        | "return" | "static" | "struct" | "trait" | "true" | "type" | "unsafe" | "use"
        | "where" | "while" | "dyn" | "abstract" | "become" | "box" | "do" | "final" | "macro"
        | "override" | "priv" | "typeof" | "unsized" | "virtual" | "yield" | "async" | "await"
        | "try" | "gen" => format!("r#{name}"),
        name => name.to_owned(),
    }
}
