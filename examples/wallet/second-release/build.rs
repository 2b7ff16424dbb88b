//! Applies the `diff` blocks of the tutorial to a copy of the wallet, so that its tests can run the
//! second release as a reader would write it.

use std::error::Error;
use std::fs;
use std::path::PathBuf;

const TUTORIAL: &str = "../../../docs/tutorial.md";
const FILES: [&str; 4] = ["proto/wallet.proto", "src/bank.rs", "src/books.rs", "src/main.rs"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={TUTORIAL}");
    let mut sources = Vec::new();
    for file in FILES {
        println!("cargo:rerun-if-changed=../{file}");
        sources.push(fs::read_to_string(format!("../{file}"))?);
    }
    for block in fs::read_to_string(TUTORIAL)?.split("```diff\n").skip(1) {
        for hunk in block.split("```").next().unwrap_or_default().split("@@\n") {
            let without = |sign| -> String {
                let lines = hunk.lines().filter(|line| !line.starts_with(sign));
                lines.map(|line| format!("{}\n", line.get(1..).unwrap_or_default())).collect()
            };
            let (old, new) = (without('+'), without('-'));
            let source = sources.iter_mut().find(|source| source.matches(&old).count() == 1);
            let source = source.ok_or_else(|| format!("the wallet does not contain {old:?}"))?;
            *source = source.replace(&old, &new);
        }
    }
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    for (file, source) in FILES.into_iter().zip(sources) {
        let path = out.join(file);
        fs::create_dir_all(path.parent().unwrap_or(&out))?;
        fs::write(&path, source)?;
        // Cargo watches the directory of a `.proto` file, and would otherwise always see a change.
        fs::File::open(&path)?.set_modified(std::time::UNIX_EPOCH)?;
    }
    fs::File::open(out.join("proto"))?.set_modified(std::time::UNIX_EPOCH)?;
    Ok(breccia_build::compile(out.join(FILES[0]))?)
}
