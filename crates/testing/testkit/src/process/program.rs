//! Finds and runs the programs of this build, and captures their output.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, SystemTime};

use super::running::Process;

/// How long a node may take to start or to stop, and a command to end.
pub(super) const DEADLINE: Duration = Duration::from_secs(180);

/// The path of a program of this build, or of an example as `examples/NAME`.
///
/// # Panics
/// If the program is missing or may be stale. `cargo test -p` builds only one package's programs.
pub fn program(name: &str) -> PathBuf {
    // Tests are in `build/PACKAGE/HASH/out` beside it.
    let tests = std::env::current_exe().expect("the tests run");
    let program = tests.ancestors().nth(5).expect("the folder of the profile").join(name);
    let is_set = |variable: &str| std::env::var_os(variable).is_some();
    let was_just_built = is_set("PROGRAMS_BUILT") || is_set(&format!("CARGO_BIN_EXE_{name}"));
    let built = last_modified(&program);
    assert!(
        built.is_some() && (was_just_built || built >= product_modified()),
        "{} is missing or older than the sources: run this test with `make test ONLY=name`",
        program.display()
    );
    program
}

/// When a source file of the product's crates was last changed.
fn product_modified() -> Option<SystemTime> {
    let folders = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    let layers = folders(concat!(env!("CARGO_MANIFEST_DIR"), "/../..").into());
    let layers = layers.filter(|layer| layer.file_name() != "testing").map(|layer| layer.path());
    let crates = layers.flat_map(|layer| folders(layer.clone()).map(|it| it.path()).chain([layer]));
    crates.filter_map(|folder| last_modified(&folder.join("src"))).max()
}

fn last_modified(path: &Path) -> Option<SystemTime> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().filter_map(|entry| last_modified(&entry.path())).max(),
        Err(_) => fs::metadata(path).ok()?.modified().ok(),
    }
}

/// Has a command run in a folder, with an environment that says nothing to a node.
pub fn in_folder(mut command: Command, folder: &Path) -> Command {
    command.current_dir(folder);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("BRECCIA_") {
            command.env_remove(name);
        }
    }
    // Nodes of tests that run together must not listen at the same address.
    command.env("BRECCIA_PEER", "127.0.0.1:0");
    // The default number of shards follows the number of threads, and tests expect eight.
    if std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 8) {
        command.env("BRECCIA_THREADS", "8");
    }
    command
}

/// Compiles a library in C, by which a node's calls of the system are changed, to be named in `LD_PRELOAD`.
///
/// # Errors
/// If there is no compiler, or it refuses the source.
pub fn preload(source: &str, library: &Path) -> io::Result<()> {
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-Werror", "-x", "c", "-o"]);
    let compiler = compiler.arg(library).arg("-").stdin(Stdio::piped());
    let mut compiler = Process::start(compiler)?;
    if let Some(mut stdin) = compiler.pipes().stdin.take() {
        stdin.write_all(source.as_bytes())?;
    }
    match compiler.wait(DEADLINE)? {
        Some(status) if status.success() => Ok(()),
        _ => Err(io::Error::other("cc failed to compile the library")),
    }
}

/// What a command said.
#[derive(Debug)]
pub struct Said {
    /// Its exit code.
    pub code: i32,
    /// Its standard output.
    pub out: String,
    /// Its standard error.
    pub err: String,
}

impl Said {
    /// The output of a command that must have succeeded.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out
    }
}

/// Runs a command to its end, with `input` as its standard input.
#[track_caller]
pub fn run(command: &mut Command, input: &[u8]) -> Said {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = Process::start(command).expect("the binary starts");
    let pipes = process.pipes();
    let mut stdin = pipes.stdin.take().expect("piped");
    let input = input.to_vec();
    let feed = spawn(move || drop(stdin.write_all(&input)));
    let out = collect(pipes.stdout.take().expect("piped"));
    let err = collect(pipes.stderr.take().expect("piped"));
    let Some(status) = process.wait(DEADLINE).expect("waits") else {
        panic!("{command:?} did not exit within {DEADLINE:?}")
    };
    feed.join().expect("fed");
    Said {
        code: status.code().unwrap_or(-1),
        out: out.join().expect("collected"),
        err: err.join().expect("collected"),
    }
}

fn collect(mut from: impl Read + Send + 'static) -> JoinHandle<String> {
    spawn(move || {
        let mut text = Vec::new();
        from.read_to_end(&mut text).expect("reads");
        String::from_utf8_lossy(&text).into_owned()
    })
}
