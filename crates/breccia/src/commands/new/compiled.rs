//! Gives a new project the dependencies that `make run` has compiled.
//!
//! Projects cannot share one build directory: Cargo would take the output of one project for that
//! of another with the same name, and `cargo clean` would empty it for all of them. Breccia's own
//! crates are not copied, because Cargo compiles them again for another workspace.

use std::collections::BTreeSet;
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
    let units = units(&fs::read_to_string(checkout.join(ARTIFACTS))?)?;
    let build = units.first().and_then(|unit| unit.ancestors().nth(3));
    let build = build.with_context(|| format!("{ARTIFACTS} lists no dependency"))?;
    fs::create_dir_all(copy)?;
    // `cp -a` preserves the modification times, from which Cargo decides what is up to date.
    let status = Command::new("cp")
        .current_dir(build)
        .args(["-a", "--parents", "--"])
        .args(units.iter().filter_map(|unit| unit.strip_prefix(build).ok()))
        .arg(std::path::absolute(copy)?)
        .status()
        .with_context(|| format!("cannot read {}", build.display()))?;
    ensure!(status.success(), "cannot copy {}", build.display());
    Ok(())
}

/// The directories `build/PACKAGE/HASH` that belong to other projects' crates. Each holds one
/// compilation or one run of a build script, with its results in `out`.
fn units(messages: &str) -> Result<BTreeSet<PathBuf>> {
    let mut units = BTreeSet::new();
    for line in messages.lines() {
        let message: Message = serde_json::from_str(line).context(ARTIFACTS)?;
        if message.package_id.starts_with("path+") {
            continue;
        }
        let outputs = message.filenames.iter().filter_map(|file| file.parent());
        let outputs = outputs.chain(message.out_dir.as_deref());
        units.extend(outputs.filter_map(Path::parent).map(Path::to_path_buf));
    }
    Ok(units)
}
