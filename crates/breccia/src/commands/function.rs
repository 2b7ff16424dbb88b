//! `fn`: deploys, lists, removes and calls WebAssembly functions.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::{CallFunction, Error, Function, FunctionKind, FunctionLimits, Request};
use breccia_command::client::{Server, ServerArgs, StalenessArgs};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use breccia_command::payload;
use breccia_command::table_view::TableView;
use breccia_command::units::{parse_duration, parse_size, show_duration, show_instant, show_size};
use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use crate::once::OnceArgs;

/// The number of digits of a digest that `fn list` shows.
const DIGEST_DIGITS_SHOWN: usize = 12;

/// Arguments of `fn`.
#[derive(Debug, Args)]
#[command(after_help = "\
A function is a WebAssembly module that runs with resource limits on the nodes that hold the rows. \
Its exports determine its kind: a read function reads rows, a write function changes them \
atomically, and a reduce function combines many rows into one result.

  breccia fn deploy visits visits.wasm
  breccia fn call visits redis alice
  breccia reduce redis fn:total
  breccia sql 'select origin, longest(_key, dep_delay) from flights group by origin'

To learn how to write a function, see docs/functions.md.")]
pub(crate) struct FnArgs {
    /// The command
    #[command(subcommand)]
    command: FnCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum FnCommand {
    /// Deploy a module as a new function, or as a new version of an existing one
    Deploy(DeployArgs),
    /// List the functions
    List,
    /// Remove a function
    Remove {
        /// The function
        name: String,
    },
    /// Call a read or write function
    Call(CallArgs),
}

#[derive(Debug, Args)]
struct DeployArgs {
    /// The function name: a lowercase letter or _, followed by lowercase letters, digits and _
    name: String,
    /// The module, in the WebAssembly binary or text format; - reads it from standard input
    #[arg(value_name = "FILE.wasm")]
    file: PathBuf,
    /// The fuel limit of one call of a write function; one unit is about one instruction
    #[arg(long, value_name = "N")]
    fuel: Option<u64>,
    /// The time limit of one call of a read or reduce function, such as 500ms
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    time: Option<Duration>,
    /// The memory limit of one call, such as 16mib
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_memory: Option<u64>,
    /// The size limit of the result, such as 64kib
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    output: Option<u64>,
    /// The maximum number of rows that one call may read and write
    #[arg(long, value_name = "N")]
    rows: Option<u64>,
}

#[derive(Debug, Args)]
struct CallArgs {
    /// The function
    name: String,
    /// The table
    table: String,
    /// The keys, which must all be in the same slot
    #[arg(value_name = "KEY", required = true)]
    keys: Vec<String>,
    /// An argument for the function; may be repeated
    #[arg(long = "arg", value_name = "A", allow_hyphen_values = true)]
    args: Vec<String>,
    /// Decode the keys from base64
    #[arg(long)]
    key_base64: bool,
    /// Decode the arguments from base64
    #[arg(long)]
    arg_base64: bool,
    #[command(flatten)]
    once: OnceArgs,
    #[command(flatten)]
    staleness: StalenessArgs,
}

/// Carries out a `fn` command.
pub(crate) async fn run(args: FnArgs) -> Result<Exit> {
    let json = args.server.json;
    match args.command {
        FnCommand::Deploy(deploy) => {
            let module = read(&deploy.file)?;
            let server = args.server.connect().await?;
            let deployed = server.deploy_function(&deploy.name, module, deploy.limits());
            let function = server.ask(deployed).await?;
            if json {
                write_line(&document(&function).to_string())?;
            } else {
                let Function { kind, name, version, module_bytes, .. } = function;
                let size = show_size(module_bytes);
                write_line(&format!("{kind} function {name}, version {version}, {size}"))?;
            }
        }
        FnCommand::List => list(&args.server.connect().await?, json).await?,
        FnCommand::Remove { name } => {
            let server = args.server.connect().await?;
            server.ask(server.remove_function(&name)).await?;
        }
        FnCommand::Call(call) => {
            let server = args.server.connect().await?;
            match call.request(&server)?.await {
                Ok(reply) => show_reply(&reply, json)?,
                Err(Error::OutcomeUnknown { cause, .. })
                    if only_reads(&server, &call.name).await =>
                {
                    return Err(server.failed(*cause).into());
                }
                Err(error) => return Err(server.failed(error).into()),
            }
        }
    }
    Ok(Exit::Done)
}

/// Whether the function is a read function, so that a failed call cannot have changed anything.
async fn only_reads(server: &Server, name: &str) -> bool {
    server.functions().await.is_ok_and(|functions| {
        let mut functions = functions.into_iter();
        functions.any(|function| function.name == name && function.kind == FunctionKind::Read)
    })
}

fn read(file: &Path) -> Result<Bytes> {
    if file == Path::new("-") {
        let mut module = Vec::new();
        std::io::stdin().lock().read_to_end(&mut module).context("cannot read standard input")?;
        return Ok(module.into());
    }
    let module = std::fs::read(file);
    Ok(module.with_context(|| format!("cannot read {}", file.display()))?.into())
}

impl DeployArgs {
    fn limits(&self) -> FunctionLimits {
        let default = FunctionLimits::default();
        FunctionLimits {
            fuel: self.fuel.unwrap_or(default.fuel),
            time: self.time.unwrap_or(default.time),
            memory_bytes: self.max_memory.unwrap_or(default.memory_bytes),
            output_bytes: self.output.unwrap_or(default.output_bytes),
            rows: self.rows.unwrap_or(default.rows),
        }
    }
}

impl CallArgs {
    fn request(&self, server: &Server) -> Result<Request<CallFunction>, Failure> {
        let read = |texts: &[String], base64: bool| {
            texts.iter().map(|text| payload::read(text, base64)).collect::<Result<Vec<_>, _>>()
        };
        let keys = read(&self.keys, self.key_base64)?;
        let args = read(&self.args, self.arg_base64)?.into_iter();
        let call = args.fold(server.rows_of(&self.table).call(&self.name, keys), Request::arg);
        Ok(self.once.of(self.staleness.of(call)))
    }
}

/// Prints the result of a function unchanged, so that it can be piped to another program.
fn show_reply(reply: &[u8], json: bool) -> Result<()> {
    if json {
        let mut document = Map::new();
        payload::insert(&mut document, "reply", reply);
        return write_line(&Value::from(document).to_string());
    }
    let mut out = std::io::stdout().lock();
    out.write_all(reply)?;
    if !reply.is_empty() && !reply.ends_with(b"\n") {
        out.write_all(b"\n")?;
    }
    Ok(())
}

async fn list(server: &Server, json: bool) -> Result<()> {
    let functions = server.ask(server.functions()).await?;
    if json {
        let documents: Vec<Value> = functions.iter().map(document).collect();
        return write_line(&Value::from(documents).to_string());
    }
    let mut view =
        TableView::new(&["name", "kind", "version", "module", "size", "limits", "deployed"]);
    for function in &functions {
        view.row([
            function.name.clone(),
            function.kind.to_string(),
            function.version.to_string(),
            function.digest.to_string().chars().take(DIGEST_DIGITS_SHOWN).collect(),
            show_size(function.module_bytes),
            limits(function),
            show_instant(function.deployed_at),
        ]);
    }
    write_line(&view.to_string())
}

/// The limits that apply to this kind of function.
fn limits(function: &Function) -> String {
    let FunctionLimits { fuel, time, memory_bytes, output_bytes, rows } = function.limits;
    let computing = match function.kind {
        FunctionKind::Write => format!("fuel {fuel}"),
        FunctionKind::Read | FunctionKind::Reduce => show_duration(time),
    };
    let limits =
        format!("{computing}, {}, {} out", show_size(memory_bytes), show_size(output_bytes));
    match function.kind {
        FunctionKind::Reduce => limits,
        FunctionKind::Read | FunctionKind::Write => format!("{limits}, {rows} rows"),
    }
}

/// A function as a JSON document.
fn document(function: &Function) -> Value {
    json!({
        "name": function.name,
        "kind": function.kind,
        "version": function.version,
        "digest": function.digest,
        "module_bytes": function.module_bytes,
        "limits": function.limits,
        "deployed_at_micros": function.deployed_at.as_micros(),
    })
}
