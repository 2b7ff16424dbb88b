//! `new`: creates a project for a custom service, which builds, runs and passes its tests as it is.

mod compiled;

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use breccia_command::exit::{Exit, Failure};
use breccia_command::output::write_line;
use clap::Args;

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

/// The manifest that has the profile of `make run`.
const WORKSPACE_MANIFEST: &str = include_str!("../../../../Cargo.toml");
/// A file that every checkout and every installed source has.
const CRATE_MANIFEST: &str = "crates/breccia/Cargo.toml";
/// The directory of compiled C and C++ libraries, which only an installed source has.
const PREBUILT: &str = "prebuilt";
/// Cargo's build directories, after which no program may be named.
const RESERVED_NAMES: [&str; 4] = ["build", "deps", "examples", "incremental"];

/// Arguments of `new`.
#[derive(Debug, Args)]
#[command(after_help = "\
The project contains a small service: a .proto file, its functions and their tests. Run it with
  cargo run -- dev --nodes 3")]
pub(crate) struct NewArgs {
    /// The directory of the project, which must not exist. Its last component is the project name
    path: PathBuf,
    /// The source of the Breccia crates: the URL of the repository, or the path of a checkout
    /// [default: the checkout that this binary was built in, or the source installed with it]
    #[arg(long, value_name = "URL|DIR")]
    source: Option<String>,
    /// Include SQL, which a project on the installed source omits to shorten its first build
    #[arg(long)]
    sql: bool,
}

/// Writes a project.
pub(crate) fn run(args: &NewArgs) -> Result<Exit> {
    if args.path.exists() {
        let path = args.path.display();
        return Err(Failure::fix(format!("{path} already exists: choose another directory")).into());
    }
    let name = project_name(&args.path)?;
    let source = match &args.source {
        Some(source) => checked_source(source)?,
        None => env::current_exe().ok().and_then(|binary| source_of(&binary)).ok_or_else(|| {
            Failure::usage("cannot find the Breccia sources: use --source URL or --source DIR")
        })?,
    };
    let is_installed = Path::new(&source).join(PREBUILT).is_dir();
    let features = is_installed.then_some(if args.sql { "[\"sql\"]" } else { "[]" });
    write(&args.path.join("Cargo.toml"), &manifest(name, &source, features)?)?;
    write(&args.path.join(".gitignore"), "/target\n/breccia-data*\n")?;
    write(&args.path.join("rust-toolchain.toml"), include_str!("../../../../rust-toolchain.toml"))?;
    let mut settings = compiler_flags()?;
    if let Ok(folder) = Path::new(&source).canonicalize() {
        // Cargo also reads the settings of parent directories. It would pass each flag twice, and
        // therefore compile every crate again.
        if args.path.canonicalize()?.starts_with(folder) {
            settings.clear();
        }
        settings.push_str(&environment(Path::new(&source))?);
        // Use the dependency versions that the checkout was tested with.
        let versions = fs::read_to_string(Path::new(&source).join("Cargo.lock"));
        write(&args.path.join("Cargo.lock"), &versions.unwrap_or_default())?;
    }
    write(&args.path.join(".cargo/config.toml"), &settings)?;
    for (file, content) in FILES {
        write(&args.path.join(file), content)?;
    }
    compiled::copy(Path::new(&source), &args.path.join("target"));
    if is_installed && !args.sql {
        write_line(
            "SQL is omitted; to include it, add the feature \"sql\" to breccia in Cargo.toml",
        )?;
    }
    if let Some(manifest) = enclosing_workspace(&args.path) {
        write_line(&format!(
            "the project is a workspace of its own; if a pattern in `members` of {} matches it, \
             add it to `exclude` there",
            manifest.display()
        ))?;
    }
    write_line(&next_steps(&args.path.display().to_string())?)?;
    Ok(Exit::Done)
}

fn next_steps(path: &str) -> Result<String> {
    Ok(format!(
        "created {path}; to run its service on three nodes:\n  cd {}\n  cargo run -- dev --nodes 3",
        shlex::try_quote(path)?
    ))
}

fn project_name(path: &Path) -> Result<&str, Failure> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'));
    let reason = match is_name {
        false => "use a letter, followed by letters, digits, - and _",
        true if RESERVED_NAMES.contains(&name) => "Cargo reserves it",
        true => return Ok(name),
    };
    Err(Failure::usage(format!("{name:?} is not a valid project name: {reason}")))
}

/// Accepts a URL, or a directory with Breccia's crates.
fn checked_source(source: &str) -> Result<String, Failure> {
    let directory = Path::new(source);
    let problem = match directory.is_dir() {
        true if !directory.join(CRATE_MANIFEST).is_file() => {
            format!("is not a checkout of Breccia: it has no {CRATE_MANIFEST}")
        }
        false if !source.contains("://") => {
            "is neither a directory nor a URL such as https://HOST/PATH or ssh://git@HOST/PATH"
                .into()
        }
        _ => return Ok(source.to_owned()),
    };
    Err(Failure::usage(format!("--source {source:?} {problem}")))
}

/// The manifest of a workspace around the project that selects its members by a pattern.
fn enclosing_workspace(project: &Path) -> Option<PathBuf> {
    let has_pattern = |manifest: &PathBuf| {
        let manifest: toml::Table = fs::read_to_string(manifest).ok()?.parse().ok()?;
        Some(manifest.get("workspace")?.get("members")?.to_string().contains('*'))
    };
    let project = project.canonicalize().ok()?;
    let mut manifests = project.ancestors().skip(1).map(|directory| directory.join("Cargo.toml"));
    manifests.find(|manifest| has_pattern(manifest) == Some(true))
}

fn write(path: &Path, content: &str) -> Result<()> {
    let failed = || format!("cannot write {}", path.display());
    fs::create_dir_all(path.parent().unwrap_or(path)).with_context(failed)?;
    fs::write(path, content).with_context(failed)
}

/// The source that was installed with `binary`, or else the checkout that contains it.
fn source_of(binary: &Path) -> Option<String> {
    let installed = binary.ancestors().nth(2).map(|prefix| prefix.join("lib/breccia"));
    let is_source = |folder: &PathBuf| folder.join(CRATE_MANIFEST).is_file();
    let checkout = || binary.ancestors().map(Path::to_path_buf).find(is_source);
    installed.filter(is_source).or_else(checkout).map(|folder| folder.display().to_string())
}

/// The `[target]` sections of Breccia's own Cargo configuration. The other sections concern only
/// Breccia's tests.
fn compiler_flags() -> Result<String> {
    let mut settings: toml::Table = include_str!("../../../../.cargo/config.toml").parse()?;
    settings.retain(|section, _| section == "target");
    Ok(format!("# The instruction set that Breccia and RocksDB are compiled for.\n{settings}"))
}

/// The `[env]` section with the variables that builds in a checkout use, such as the path of its
/// compiled RocksDB.
fn environment(checkout: &Path) -> Result<String> {
    const SCRIPT: &str = ". tools/env.sh; for name in ROCKSDB_LIB_DIR ROCKSDB_INCLUDE_DIR \
        JEMALLOC_OVERRIDE LIBCLANG_PATH CFLAGS; \
        do [ -z \"${!name-}\" ] || echo \"$name=${!name}\"; done";
    if !checkout.join("tools/env.sh").is_file() {
        return Ok(String::new());
    }
    let told = Command::new("bash").args(["-c", SCRIPT]).current_dir(checkout).output();
    let told = told.context("cannot run tools/env.sh")?;
    let told = String::from_utf8_lossy(&told.stdout).into_owned();
    let lines = told.lines().filter_map(|line| line.split_once('='));
    let lines = lines.map(|(name, value)| format!("{name} = {}\n", toml::Value::from(value)));
    Ok(format!("\n[env]\n{}", lines.collect::<String>()))
}

/// The settings of `make run` for each package. With an installed source there is no build to reuse,
/// so they do not optimize Breccia's own crates, which shortens the first build. The exception is
/// the Lua interpreter, whose unoptimized frames overflow the stack.
fn profile(is_installed: bool) -> String {
    let (_, profile) = WORKSPACE_MANIFEST.split_once("\n[profile.dev.package]").unwrap_or_default();
    let (profile, _) = profile.split_once("\n[").unwrap_or_default();
    let is_omitted = |line: &str| {
        is_installed
            && line.starts_with("breccia-")
            && line.contains("opt-level")
            && !line.starts_with("breccia-lua")
    };
    profile.split_inclusive('\n').filter(|line| !is_omitted(line)).collect()
}

/// The project's `Cargo.toml`. For an installed source, `features` is the TOML array that replaces
/// the default features of `breccia`.
fn manifest(name: &str, source: &str, features: Option<&str>) -> Result<String> {
    let folder = Path::new(source);
    let of = |part: &str| match folder.is_dir() {
        true => {
            let path = folder.canonicalize()?.join("crates").join(part);
            Ok::<_, std::io::Error>(format!(
                "path = {}",
                toml::Value::from(path.display().to_string())
            ))
        }
        false => Ok(format!("git = {}", toml::Value::from(source))),
    };
    let (mut breccia, build) = (of("breccia")?, of("build")?);
    let mut comment = "";
    if let Some(features) = features {
        breccia.push_str(&format!(", default-features = false, features = {features}"));
    } else if compiled::exists(folder) {
        breccia.push_str(", features = [\"shared-build\"]");
        comment =
            "# `shared-build` reuses what `make run` compiled. Production builds do not need it.\n";
    }
    Ok(format!(
        "[package]\nname = {name:?}\nversion = \"0.1.0\"\nedition = \"2024\"\n\n\
         [dependencies]\n{comment}breccia = {{ {breccia} }}\n\
         prost = \"0.14\"\nprost-types = \"0.14\"\n\n\
         [build-dependencies]\nbreccia-build = {{ {build} }}\n\n\
         [dev-dependencies]\n\
         tokio = {{ version = \"1\", features = [\"macros\", \"rt-multi-thread\"] }}\n\n\
         [workspace]\n\n[profile.dev]\ndebug = \"line-tables-only\"\n\n\
         [profile.dev.package]{profile}",
        profile = profile(features.is_some()),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_project_takes_breccia_from_a_checkout_or_a_url() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("shop");
        write(&folder.path().join(CRATE_MANIFEST), "").expect("writes");
        let source = Some(folder.path().display().to_string());
        run(&NewArgs { path: path.clone(), source: source.clone(), sql: false }).expect("writes");
        let written = fs::read_to_string(path.join("Cargo.toml")).expect("reads");
        let manifest: toml::Table = written.parse().expect("TOML");
        let dependencies = manifest["dependencies"].as_table().expect("dependencies");
        let from = dependencies["breccia"]["path"].as_str().expect("a path");
        assert!(from.ends_with("crates/breccia"), "{from}");
        assert!(path.join("proto/stock.proto").is_file());
        let workspace: toml::Table = WORKSPACE_MANIFEST.parse().expect("TOML");
        assert_eq!(manifest["profile"]["dev"]["package"], workspace["profile"]["dev"]["package"]);
        assert_eq!(dependencies["breccia"].as_table().expect("a table").len(), 1, "{written}");
        for (name, version) in dependencies.iter().filter(|(name, _)| *name != "breccia") {
            let ours = workspace["workspace"]["dependencies"][name].as_str().expect("a version");
            assert_eq!(ours.rsplit_once('.').map(|(minor, _)| minor), version.as_str(), "{name}");
        }
        assert_eq!(manifest["profile"].as_table().expect("profiles").len(), 1);
        let again = run(&NewArgs { path, source, sql: false }).expect_err("it exists").to_string();
        assert!(again.contains("already exists"), "{again}");
        let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let settings = environment(&checkout).expect("settings");
        let settings: toml::Table = settings.parse().expect("TOML");
        assert!(settings["env"]["CFLAGS"].is_str(), "{settings}");
        let by_url =
            super::manifest("a", "https://example.org/breccia.git", None).expect("a manifest");
        assert!(by_url.contains("breccia = { git = \"https://example.org/breccia.git\" }"));
    }

    /// Creates a project in `path`, and returns its manifest.
    fn create(path: &Path, source: &Path, sql: bool) -> toml::Table {
        write(&source.join(CRATE_MANIFEST), "").expect("writes");
        let source = Some(source.display().to_string());
        run(&NewArgs { path: path.to_owned(), source, sql }).expect("writes");
        fs::read_to_string(path.join("Cargo.toml")).expect("reads").parse().expect("TOML")
    }

    #[test]
    fn a_project_starts_with_a_copy_of_the_quick_build_that_keeps_its_timestamps() {
        let folder = tempfile::tempdir().expect("a folder");
        let (source, path) = (folder.path().join("breccia"), folder.path().join("shop"));
        let build = folder.path().join("cache/debug");
        let files = [
            "build/a-b/01/fingerprint/lib-a_b",
            "build/a-b/01/out/liba_b-01.rlib",
            "build/a-b/01/out/a_b-01.d",
            "build/a-b/02/run/stdout",
            "build/a-b/03/out/build_script_build",
        ];
        let others =
            ["build/breccia/04/out/libbreccia-04.rlib", "build/a-b/05/out/liba_b-05.rmeta"];
        let compiled = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000);
        for file in files.iter().chain(&others).map(|file| build.join(file)) {
            write(&file, "compiled").expect("writes");
            fs::File::open(file).expect("opens").set_modified(compiled).expect("sets the time");
        }
        let messages = [
            json!({"package_id": "registry+a-b", "filenames": [build.join(files[1])]}),
            json!({"package_id": "registry+a-b", "out_dir": build.join("build/a-b/02/out")}),
            json!({"package_id": "registry+a-b", "filenames": [build.join(files[4])]}),
            json!({"package_id": "path+breccia", "filenames": [build.join(others[0])]}),
            json!({"reason": "build-finished"}),
        ];
        let messages = messages.map(|message| message.to_string()).join("\n");
        write(&source.join(compiled::ARTIFACTS), &messages).expect("writes");
        let manifest = create(&path, &source, false);
        assert_eq!(manifest["dependencies"]["breccia"]["features"][0], "shared-build".into());
        for file in others {
            assert!(!path.join("target/debug").join(file).exists(), "{file}");
        }
        for file in files {
            let copy = fs::metadata(path.join("target/debug").join(file)).expect("a copy");
            assert_eq!(copy.modified().expect("a time"), compiled, "{file}");
        }
    }

    #[test]
    fn a_project_inside_the_checkout_does_not_repeat_its_compiler_flags() {
        let folder = tempfile::tempdir().expect("a folder");
        let source = folder.path().join("breccia");
        fs::create_dir(&source).expect("creates");
        for (path, has_flags) in [(source.join("shop"), false), (folder.path().join("shop"), true)]
        {
            create(&path, &source, false);
            let settings = fs::read_to_string(path.join(".cargo/config.toml")).expect("reads");
            assert_eq!(settings.contains("rustflags"), has_flags, "{settings}");
        }
    }

    #[test]
    fn an_installed_binary_finds_its_source_and_adds_sql_on_request() {
        let prefix = tempfile::tempdir().expect("a folder");
        let (binary, source) =
            (prefix.path().join("bin/breccia"), prefix.path().join("lib/breccia"));
        assert_eq!(source_of(&binary), None);
        write(&source.join("crates/breccia/Cargo.toml"), "").expect("writes");
        fs::create_dir(source.join(PREBUILT)).expect("creates");
        assert_eq!(source_of(&binary), Some(source.display().to_string()));
        for (name, sql, features) in [("plain", false, "[]"), ("with-sql", true, "[\"sql\"]")] {
            let manifest = create(&prefix.path().join(name), &source, sql);
            let breccia = &manifest["dependencies"]["breccia"];
            assert_eq!(breccia["default-features"].as_bool(), Some(false));
            assert_eq!(breccia["features"].to_string(), features);
            // Cargo warns about settings for a package that is not built.
            assert!(manifest["profile"]["dev"]["package"].get("breccia-sql").is_none());
            assert!(manifest["profile"]["dev"]["package"].get("breccia-lua").is_some());
        }
    }

    #[test]
    fn names_and_sources_that_cargo_would_reject_create_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let empty = folder.path().display().to_string();
        for (name, source, expected) in [
            ("build", "https://example.org/breccia.git", "Cargo reserves it"),
            ("shop", "/nonexistent", "neither a directory nor a URL"),
            ("shop", "git@example.org:breccia.git", "ssh://git@HOST/PATH"),
            ("shop", "", "neither a directory nor a URL"),
            ("shop", empty.as_str(), "not a checkout"),
        ] {
            let (path, source) = (folder.path().join(name), Some(source.to_owned()));
            let args = NewArgs { path, source, sql: false };
            let error = run(&args).expect_err("is rejected").to_string();
            assert!(error.contains(expected) && !args.path.exists(), "{error}");
        }
    }

    #[test]
    fn unusual_characters_in_paths_are_quoted_for_toml_and_the_shell() {
        let folder = tempfile::tempdir().expect("a folder");
        let name = "cafe\u{301} \"it's\" \\ $HOME";
        let manifest = create(&folder.path().join("shop"), &folder.path().join(name), false);
        let path = manifest["dependencies"]["breccia"]["path"].as_str().expect("a path");
        assert!(path.ends_with(&format!("{name}/crates/breccia")), "{path}");
        let steps = next_steps(name).expect("quotes");
        let script = steps.lines().nth(1).expect("a command").replacen("cd", "printf %s", 1);
        let printed = Command::new("sh").args(["-c", &script]).output().expect("runs");
        assert_eq!(printed.stdout, name.as_bytes());
    }

    #[test]
    fn an_enclosing_workspace_is_reported_if_its_members_are_a_pattern() {
        let folder = tempfile::tempdir().expect("a folder");
        let project = folder.path().join("crates/shop");
        fs::create_dir_all(&project).expect("creates");
        for (member, is_reported) in [("crates/*", true), ("crates/other", false)] {
            let manifest = format!("[workspace]\nmembers = ['{member}']");
            write(&folder.path().join("Cargo.toml"), &manifest).expect("writes");
            assert_eq!(enclosing_workspace(&project).is_some(), is_reported);
        }
    }
}
