//! Gives a new project the dependencies that `make run` has compiled.
//!
//! Projects cannot share one build directory: Cargo would take the output of one project for that
//! of another with the same name, and `cargo clean` would empty it for all of them. Breccia's own
//! crates are not copied, because Cargo compiles them again for another workspace.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

/// The file of a checkout in which `make run` keeps Cargo's JSON messages.
pub(super) const ARTIFACTS: &str = "target/quick/artifacts.ndjson";

/// Cargo's message about a compiled crate, or about a build script that has run.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Message {
    package_id: String,
    filenames: Vec<PathBuf>,
    out_dir: Option<PathBuf>,
}

/// Whether `make run` has built this checkout.
pub(super) fn exists(checkout: &Path) -> bool {
    checkout.join(ARTIFACTS).is_file()
}

/// Copies the compiled dependencies, if there are any, into a project's `target` directory.
pub(super) fn copy(checkout: &Path, target: &Path) {
    if exists(checkout)
        && let Err(error) = try_copy(checkout, &target.join("debug"))
    {
        let _ = fs::remove_dir_all(target);
        eprintln!("cannot reuse what `make run` compiled, so the first build is slow: {error:#}");
    }
}

fn try_copy(checkout: &Path, copy: &Path) -> Result<()> {
    let outputs = outputs(&fs::read_to_string(checkout.join(ARTIFACTS))?)?;
    let build = outputs.first().and_then(|output| output.ancestors().nth(2));
    let build = build.with_context(|| format!("{ARTIFACTS} lists no dependency"))?;
    // The directory also holds gigabytes of tests.
    let hashes: HashSet<_> = outputs.iter().filter_map(|output| hash_of(output)).collect();
    for part in [".fingerprint", "build", "deps"] {
        let entries = fs::read_dir(build.join(part))
            .with_context(|| format!("cannot read {}", build.display()))?;
        let wanted = entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| hash_of(path).is_some_and(|hash| hashes.contains(hash)));
        let into = copy.join(part);
        fs::create_dir_all(&into)?;
        // `cp -a` preserves the modification times, from which Cargo decides what is up to date.
        let status = Command::new("cp").args(["-a", "--"]).args(wanted).arg(into).status()?;
        ensure!(status.success(), "cannot copy {}", build.display());
    }
    Ok(())
}

/// The entries of the directories `deps` and `build` that belong to other projects' crates.
fn outputs(messages: &str) -> Result<Vec<PathBuf>> {
    let is_entry = |path: &&Path| {
        path.parent().is_some_and(|parent| parent.ends_with("deps") || parent.ends_with("build"))
    };
    let mut outputs = Vec::new();
    for line in messages.lines() {
        let message: Message = serde_json::from_str(line).context(ARTIFACTS)?;
        if message.package_id.starts_with("path+") {
            continue;
        }
        for path in message.filenames.iter().chain(&message.out_dir) {
            outputs.extend(path.ancestors().find(is_entry).map(Path::to_path_buf));
        }
    }
    Ok(outputs)
}

/// The hash that ends the name of each file of one compilation, as in `libbytes-HASH.rlib`.
fn hash_of(path: &Path) -> Option<&str> {
    let (_, hash) = path.file_stem()?.to_str()?.rsplit_once('-')?;
    Some(hash)
}
