//! Generates a service from a `.proto` file. In `build.rs`:
//!
//! ```no_run
//! fn main() -> Result<(), breccia_build::Error> {
//!     breccia_build::compile("proto/stock.proto")
//! }
//! ```
//!
//! Each method declares where it runs with an option from `breccia/options.proto`, which any file
//! can import:
//!
//! ```proto
//! import "breccia/options.proto";
//!
//! service Stock {
//!   rpc Reserve(Reservation) returns (Level) { option (breccia.write).key = "article"; }
//!   rpc Get(Article) returns (Level)         { option (breccia.read).key = "article"; }
//!   rpc Scarce(Query) returns (Articles)     { option (breccia.reduce) = {}; }
//! }
//! ```
//!
//! The output is one file per package. It contains the package's messages and, for each service, a
//! trait with its functions, a server that runs them on a cluster, and a client.
//!
//! This crate is part of Breccia's supported API, together with the items that it re-exports. See
//! "API stability" in `docs/rust.md`.

mod client;
mod extensions;
mod generate;
mod keys;
mod methods;
mod options;
mod policy;
mod sends;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use prost_reflect::DescriptorPool;

/// The contents of `breccia/options.proto`, which `.proto` files import.
pub const OPTIONS: &str = include_str!("../proto/breccia/options.proto");
const OPTIONS_NAME: &str = "breccia/options.proto";

/// An error from code generation. Its message gives the file, the line and the fix.
pub struct Error(String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Prints the plain message, because `main` reports errors with `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl Error {
    fn of(what: &str, error: impl fmt::Display) -> Self {
        Self(format!("{what}: {error}"))
    }
}

/// Generates the services of a `.proto` file. Call this from a build script.
///
/// Imported files must be in the same directory, unless they come with this crate or with protobuf.
///
/// # Errors
/// [`Error`]
pub fn compile(file: impl AsRef<Path>) -> Result<(), Error> {
    let file = file.as_ref();
    compile_all(&[file], file.parent().unwrap_or(file))
}

/// Generates the services of several `.proto` files.
///
/// `imports` is the directory that import paths are relative to, as in
/// `compile_all(&["proto/shop/v1/stock.proto"], "proto")`. Pass all files of a package in one call,
/// because each call overwrites the code of its packages.
///
/// # Errors
/// [`Error`]
pub fn compile_all(files: &[impl AsRef<Path>], imports: impl AsRef<Path>) -> Result<(), Error> {
    compile_for(Program::Service, files, imports.as_ref())
}

/// Generates only the messages and the clients, for a program that calls another program's services
/// and depends only on the crate `breccia-client`.
///
/// # Errors
/// [`Error`]
pub fn compile_clients(files: &[impl AsRef<Path>], imports: impl AsRef<Path>) -> Result<(), Error> {
    compile_for(Program::Client, files, imports.as_ref())
}

/// The kind of program that the code is generated for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Program {
    /// A program that implements the services.
    Service,
    /// A program that only calls the services.
    Client,
}

fn compile_for(program: Program, files: &[impl AsRef<Path>], imports: &Path) -> Result<(), Error> {
    let imports = if imports.as_os_str().is_empty() { Path::new(".") } else { imports };
    println!("cargo:rerun-if-changed={}", imports.display());
    let out = std::env::var_os("OUT_DIR").map(PathBuf::from);
    let out = out
        .ok_or_else(|| Error("OUT_DIR is not set: call breccia-build from build.rs".to_owned()))?;
    compile_into(program, files, imports, &out)
}

fn compile_into(
    program: Program,
    files: &[impl AsRef<Path>],
    imports: &Path,
    out: &Path,
) -> Result<(), Error> {
    let own = out.join("breccia-proto");
    write(&own.join(OPTIONS_NAME), OPTIONS)?;
    let invalid = |error: protox::Error| Error(format!("{error:?}"));
    let mut compiler = protox::Compiler::new([&own, imports]).map_err(invalid)?;
    compiler.include_imports(true).include_source_info(true);
    for file in files {
        check(file.as_ref(), imports)?;
        compiler.open_file(file.as_ref()).map_err(invalid)?;
    }
    let is_imported = |name: &str| compiler.files().any(|f| f.name() == name && f.is_import());
    let encoded = compiler.encode_file_descriptor_set();
    let pool = DescriptorPool::decode(encoded.as_slice())
        .map_err(|error| Error::of("cannot read the compiled descriptors", error))?;

    let mut packages: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for service in pool.services().filter(|service| !is_imported(service.parent_file().name())) {
        let package = service.parent_file().package_name().to_owned();
        packages.entry(package).or_default().push(methods::of(&service)?);
    }
    packages.keys().try_for_each(|package| methods::check_fields(&pool, package))?;
    let mut files = compiler.file_descriptor_set();
    // No code is generated for the options themselves.
    files.file.retain(|file| file.name() != OPTIONS_NAME);
    // Tables use the names of their messages to decode rows for display.
    let mut messages = tonic_prost_build::Config::new();
    messages.enable_type_names();
    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .out_dir(out)
        .compile_fds_with_config(files, messages)
        .map_err(|error| Error::of("cannot generate the messages", error))?;
    for (package, services) in packages {
        let descriptors = format!("{package}.bin");
        write(&out.join(&descriptors), &encoded)?;
        let made = package.split('.').map(methods::module_name).collect::<Vec<_>>().join(".");
        let made = out.join(format!("{made}.rs"));
        let mut code = std::fs::read_to_string(&made)
            .map_err(|error| Error::of(&made.display().to_string(), error))?;
        for service in &services {
            code.push_str(&match program {
                Program::Service => {
                    generate::service(service, &descriptors)
                        + &client::client(service, "::breccia::breccia_client")
                }
                Program::Client => client::client(service, "::breccia_client"),
            });
        }
        write(&out.join(format!("{package}.rs")), code)?;
    }
    Ok(())
}

/// Rejects files that would cause obscure errors in the compiler or in server reflection.
fn check(file: &Path, imports: &Path) -> Result<(), Error> {
    let name = file.display().to_string();
    let text = std::fs::read(file).map_err(|error| Error::of(&name, error))?;
    if text.starts_with(&[0xef, 0xbb, 0xbf]) {
        return Err(Error::of(
            &name,
            "the file starts with a byte order mark: save it as UTF-8 without one",
        ));
    }
    if file.strip_prefix(imports).is_ok_and(|within| within == Path::new("health.proto")) {
        return Err(Error::of(&name, "gRPC's health service uses this file name: rename the file"));
    }
    Ok(())
}

fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Error> {
    let failed = |error| Error::of(&path.display().to_string(), error);
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(failed)?;
    }
    std::fs::write(path, content).map_err(failed)
}

#[cfg(test)]
mod tests;
