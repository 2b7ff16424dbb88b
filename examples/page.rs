//! The page of an example in Chromium, as visitors use it. `pages.js` has what they do, and `make test ALL=1`
//! installs what that needs.

use std::path::Path;
use std::process::Command;

#[test]
fn the_page_shows_what_the_service_answers() {
    let program = env!(concat!("CARGO_BIN_EXE_", env!("CARGO_PKG_NAME")));
    let visit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../pages.js");
    let modules = Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients/node_modules");
    let visited = Command::new("node")
        .arg(visit)
        .args([env!("CARGO_PKG_NAME"), program])
        .env("NODE_PATH", modules)
        .status()
        .unwrap_or_else(|error| panic!("node: {error}; `make test ALL=1` installs it"));
    assert!(visited.success(), "the page test failed; see the output above");
}
