//! `new`: creates a project for a custom service, which builds, runs and passes its tests as it is.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;

use crate::exit::{Exit, Failure};

/// Embeds a file of the example `stock`, of which the project is a copy.
macro_rules! example {
    ($path:literal) => {
        ($path, include_str!(concat!("../../../../examples/stock/", $path)))
    };
}

const FILES: [(&str, &str); 5] = [
    example!("build.rs"),
    example!("proto/stock.proto"),
    // For clients in other languages; the build has its own.
    ("proto/breccia/options.proto", include_str!("../../../build/proto/breccia/options.proto")),
    example!("src/main.rs"),
    example!("src/shop.rs"),
];

/// Arguments of `new`.
#[derive(Debug, Args)]
#[command(after_help = "\
The project contains a small service: a .proto file, its functions and their tests. Run it with
  cargo run -- dev --nodes 3")]
pub(crate) struct NewArgs {
    /// The directory of the project, which must not exist. Its last component is the project name
    path: PathBuf,
    /// The source of the Breccia crates: the URL of the repository, or the path of a checkout
    /// [default: the checkout that this binary was built in]
    #[arg(long, value_name = "URL|DIR")]
    source: Option<String>,
}

/// Writes a project.
pub(crate) fn run(args: &NewArgs) -> Result<Exit> {
    let name = args.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'));
    if !is_name {
        let reason = format!(
            "{name:?} is not a valid project name: use a letter, followed by letters, digits, - \
             and _"
        );
        return Err(Failure::usage(reason).into());
    }
    if args.path.exists() {
        let path = args.path.display();
        return Err(Failure::fix(format!("{path} already exists: choose another directory")).into());
    }
    let source = match &args.source {
        Some(source) => source.clone(),
        None => checkout().ok_or_else(|| {
            Failure::usage("cannot find the Breccia sources: use --source URL or --source DIR")
        })?,
    };
    write(&args.path.join("Cargo.toml"), &manifest(name, &source)?)?;
    write(&args.path.join(".gitignore"), "/target\n/breccia-data*\n")?;
    write(&args.path.join("rust-toolchain.toml"), include_str!("../../../../rust-toolchain.toml"))?;
    let mut settings = include_str!("../../../../.cargo/config.toml").to_owned();
    if Path::new(&source).is_dir() {
        settings.push_str(&environment(Path::new(&source))?);
        // Use the dependency versions that the checkout was tested with.
        let versions = fs::read_to_string(Path::new(&source).join("Cargo.lock"));
        write(&args.path.join("Cargo.lock"), &versions.unwrap_or_default())?;
    }
    write(&args.path.join(".cargo/config.toml"), &settings)?;
    for (file, content) in FILES {
        write(&args.path.join(file), content)?;
    }
    let path = args.path.display();
    println!(
        "created {path}; to run its service on three nodes:\n  cd {path}\n  \
         cargo run -- dev --nodes 3"
    );
    Ok(Exit::Done)
}

fn write(path: &Path, content: &str) -> Result<()> {
    let failed = || format!("cannot write {}", path.display());
    fs::create_dir_all(path.parent().unwrap_or(path)).with_context(failed)?;
    fs::write(path, content).with_context(failed)
}

/// The checkout that contains this binary, if any.
fn checkout() -> Option<String> {
    let binary = env::current_exe().ok()?;
    let is_checkout = |folder: &&Path| folder.join("crates/breccia/Cargo.toml").is_file();
    binary.ancestors().find(is_checkout).map(|folder| folder.display().to_string())
}

/// The `[env]` section with the variables that builds in a checkout use, such as the path of its
/// compiled RocksDB.
fn environment(checkout: &Path) -> Result<String> {
    const SCRIPT: &str = ". tools/env.sh; for name in ROCKSDB_LIB_DIR ROCKSDB_INCLUDE_DIR \
        LIBCLANG_PATH CFLAGS; do [ -z \"${!name-}\" ] || echo \"$name=${!name}\"; done";
    if !checkout.join("tools/env.sh").is_file() {
        return Ok(String::new());
    }
    let told = Command::new("bash").args(["-c", SCRIPT]).current_dir(checkout).output();
    let told = told.context("cannot run tools/env.sh")?;
    let told = String::from_utf8_lossy(&told.stdout).into_owned();
    let lines = told.lines().filter_map(|line| line.split_once('='));
    let lines = lines.map(|(name, value)| format!("{name} = {value:?}\n"));
    Ok(format!("\n[env]\n{}", lines.collect::<String>()))
}

/// Breccia's own `dev` profile, which optimizes the crates that every row passes through.
fn profile() -> &'static str {
    const MANIFEST: &str = include_str!("../../../../Cargo.toml");
    let (_, profile) = MANIFEST.split_once("\n[profile.dev]").unwrap_or_default();
    profile.split("\n\n# ").next().unwrap_or_default()
}

/// The project's `Cargo.toml`.
fn manifest(name: &str, source: &str) -> Result<String> {
    let folder = Path::new(source);
    let of = |part: &str| match folder.is_dir() {
        true => {
            let path = folder.canonicalize()?.join("crates").join(part);
            Ok::<_, std::io::Error>(format!("{{ path = {:?} }}", path.display().to_string()))
        }
        false => Ok(format!("{{ git = {source:?} }}")),
    };
    let (breccia, build) = (of("breccia")?, of("build")?);
    Ok(format!(
        "[package]\nname = {name:?}\nversion = \"0.1.0\"\nedition = \"2024\"\n\n\
         [dependencies]\nbreccia = {breccia}\nprost = \"0.14\"\nprost-types = \"0.14\"\n\n\
         [build-dependencies]\nbreccia-build = {build}\n\n\
         [dev-dependencies]\n\
         tokio = {{ version = \"1\", features = [\"macros\", \"rt-multi-thread\"] }}\n\n\
         [workspace]\n\n[profile.dev]{profile}\n",
        profile = profile(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_takes_breccia_from_a_checkout_or_a_url() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("shop");
        let source = Some(folder.path().display().to_string());
        run(&NewArgs { path: path.clone(), source: source.clone() }).expect("writes");
        let written = fs::read_to_string(path.join("Cargo.toml")).expect("reads");
        let manifest: toml::Table = written.parse().expect("TOML");
        let dependencies = manifest["dependencies"].as_table().expect("dependencies");
        let from = dependencies["breccia"]["path"].as_str().expect("a path");
        assert!(from.ends_with("crates/breccia"), "{from}");
        assert!(path.join("proto/stock.proto").is_file());
        let optimised = &manifest["profile"]["dev"]["package"]["zstd-sys"]["opt-level"];
        assert_eq!(optimised.as_integer(), Some(3), "{written}");
        assert_eq!(manifest["profile"].as_table().expect("profiles").len(), 1);
        let again = run(&NewArgs { path, source }).expect_err("it exists").to_string();
        assert!(again.contains("already exists"), "{again}");
        let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let settings = environment(&checkout).expect("settings");
        let settings: toml::Table = settings.parse().expect("TOML");
        assert!(settings["env"]["CFLAGS"].is_str(), "{settings}");
        let by_url = super::manifest("a", "https://example.org/breccia.git").expect("a manifest");
        assert!(by_url.contains("breccia = { git = \"https://example.org/breccia.git\" }"));
    }
}
