//! The commands of the manual, as they stand there: each must succeed, and print what the page shows.
//!
//! They name the default ports, so they run in a network namespace of their own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use breccia_testkit::process::program;

/// Stands between the outputs of two blocks.
const MARK: &str = "<<next block>>";
/// Starts what `make run` starts.
const NODES: &str = "
breccia dev --nodes 3 --sample flights --resp-standalone 127.0.0.1:6379 --postgres 127.0.0.1:5432 \
  > dev.log 2>&1 &
trap 'kill %1; wait' EXIT
until grep -qx ready dev.log; do kill -0 %1; sleep 0.1; done
until pg_isready -qh localhost; do kill -0 %1; sleep 0.1; done
";
/// Starts a single node without data.
const NODE: &str = "
breccia serve --data breccia-data > node.log 2>&1 &
trap 'kill %1; wait' EXIT
until grep -qx ready node.log; do kill -0 %1; sleep 0.1; done
export HOME=$PWD
";

/// Commands of a page, and what it shows of their output.
struct Block {
    commands: String,
    shown: Option<String>,
}

fn checkout() -> PathBuf {
    Path::new("../..").canonicalize().expect("the checkout")
}

/// The blocks of a page in the language `sh`, but for those that build, install or test.
fn blocks(page: &str) -> Vec<Block> {
    let text = fs::read_to_string(checkout().join(page)).expect(page);
    let mut blocks: Vec<Block> = Vec::new();
    let mut follows = false;
    for (position, part) in text.split("```").enumerate() {
        let is_code = position % 2 == 1;
        let (language, code) = part.split_once('\n').unwrap_or_default();
        match (is_code, language) {
            (true, "sh") => {
                follows = !["make", "cargo"].contains(&code.split(' ').next().expect("a word"));
                if follows {
                    blocks.push(Block { commands: code.to_owned(), shown: None });
                }
            }
            (true, "text") if follows => {
                blocks.last_mut().expect("a block").shown = Some(code.to_owned());
                follows = false;
            }
            (true, _) => follows = false,
            (false, _) => follows &= part.trim().is_empty(),
        }
    }
    blocks
}

pub(crate) fn run(script: &str, folder: &Path) -> Output {
    let binary = Path::new(env!("CARGO_BIN_EXE_breccia")).parent().expect("a folder");
    let path = std::env::var("PATH").expect("a path");
    let isolated = ["--map-root-user", "--net", "timeout", "300", "bash", "-c"];
    let mut command = Command::new("unshare");
    command.args(isolated).arg("ip link set lo up && exec bash script");
    let is_setting = |name: &str| name.starts_with("BRECCIA_") || name.starts_with("PG");
    for (name, _) in std::env::vars().filter(|(name, _)| is_setting(name)) {
        command.env_remove(name);
    }
    // The default number of shards follows the number of threads, and the pages show eight.
    if std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 8) {
        command.env("BRECCIA_THREADS", "8");
    }
    fs::write(folder.join("script"), format!("set -euo pipefail\n{script}")).expect("written");
    command.current_dir(folder).env("PATH", format!("{}:{path}", binary.display()));
    command.output().expect("bash runs")
}

fn check(pages: &[&str], begin: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    std::os::unix::fs::symlink(checkout().join("examples"), folder.path().join("examples"))
        .expect("a link");
    let blocks: Vec<_> =
        pages.iter().flat_map(|page| blocks(page).into_iter().map(move |of| (*page, of))).collect();
    let commands = blocks.iter().map(|(_, block)| format!("{}\necho '{MARK}'\n", block.commands));
    let said = run(&format!("{begin}\n{}", commands.collect::<String>()), folder.path());
    let (out, err) = (String::from_utf8_lossy(&said.stdout), String::from_utf8_lossy(&said.stderr));
    let mark = format!("{MARK}\n");
    let mut outputs = out.split(&mark);
    let mut wrong = Vec::new();
    for (page, Block { commands, shown }) in &blocks {
        let output = outputs.next().unwrap_or_default();
        let shown = shown.as_deref().unwrap_or("…");
        if !fit(&lines(shown), &lines(output)) {
            wrong.push(format!("{page}\n{commands}\n--- shown:\n{shown}\n--- printed:\n{output}"));
        }
    }
    assert!(said.status.success() && wrong.is_empty(), "{}\n{err}", wrong.join("\n====\n"));
}

fn lines(text: &str) -> Vec<&str> {
    text.trim_end().lines().map(str::trim_end).collect()
}

/// Whether lines are as shown; `…` alone stands for any lines, within a line for any text.
fn fit(shown: &[&str], said: &[&str]) -> bool {
    match shown.split_first() {
        None => said.is_empty(),
        Some((&"…", rest)) => (0..=said.len()).any(|from| fit(rest, &said[from..])),
        Some((line, rest)) => said
            .split_first()
            .is_some_and(|(first, others)| line_fits(line, first) && fit(rest, others)),
    }
}

fn line_fits(shown: &str, said: &str) -> bool {
    match shown.split_once('…') {
        None => shown == said,
        Some((start, rest)) => said.strip_prefix(start).is_some_and(|left| {
            let mut ends = left.char_indices().map(|(at, _)| at).chain([left.len()]);
            ends.any(|at| line_fits(rest, &left[at..]))
        }),
    }
}

#[test]
fn the_commands_of_the_manual_print_what_it_shows() {
    let pages = [
        "README.md",
        "docs/start.md",
        "docs/tables.md",
        "docs/redis.md",
        "docs/redis-types.md",
        "docs/redis-differences.md",
        "docs/http.md",
        "docs/sql.md",
        "docs/sql-performance.md",
        "docs/sql-clients.md",
        "docs/statistics.md",
        "docs/functions.md",
        "docs/changes.md",
        "docs/replacement.md",
        "docs/transactions.md",
    ];
    check(&pages, NODES);
}

#[test]
fn three_nodes_start_and_recover_from_the_loss_of_two_as_the_manual_says() {
    let pages = ["docs/cluster.md", "docs/zones.md", "docs/recovery.md"];
    check(&pages, "trap 'kill $(jobs -pr); wait' EXIT");
}

#[test]
fn a_cluster_is_backed_up_and_restored_after_the_loss_of_all_nodes_as_the_manual_says() {
    let pages =
        ["docs/backup.md", "docs/restore.md", "docs/troubleshooting.md", "docs/restore-cluster.md"];
    check(&pages, "trap 'kill $(jobs -pr); wait' EXIT");
}

#[test]
fn a_wallet_is_run_released_again_and_restored_as_the_tutorial_says() {
    for name in ["wallet", "wallet-2", "mock-bank"] {
        program(name);
    }
    check(&["docs/tutorial.md"], "trap 'kill $(jobs -pr) || true; wait' EXIT");
}

#[test]
fn offers_are_indexed_and_paged_through_as_the_manual_says() {
    check(&["examples/clients/paging.md"], "trap 'kill $(jobs -pr); wait' EXIT");
}

#[test]
fn typed_tables_are_loaded_changed_and_restored_as_the_manual_says() {
    let pages = [
        "docs/sql-tour.md",
        "docs/sql-tables.md",
        "docs/sql-writes.md",
        "docs/sql-migrations.md",
        "docs/sql-objects.md",
    ];
    // By default, psql succeeds even if a statement of its script fails.
    let begin = "echo '\\set ON_ERROR_STOP on' > psqlrc; export PSQLRC=$PWD/psqlrc
        trap 'kill $(jobs -pr); wait' EXIT";
    check(&pages, begin);
}

#[test]
fn users_sign_in_as_the_manual_says() {
    check(&["docs/security.md", "docs/tls.md"], NODE);
}

#[test]
fn python_node_and_java_write_read_and_query_as_the_manual_says() {
    let page = fs::read_to_string(checkout().join("docs/clients.md")).expect("the page");
    let programs = [("python", "shop.py"), ("js", "shop.mjs"), ("java", "Shop.java")];
    let saved = programs.map(|(language, file)| {
        let (_, rest) = page.split_once(&format!("```{language}\n")).expect(language);
        let (code, _) = rest.split_once("```").expect("the end of the block");
        let example = checkout().join("examples/clients").join(file);
        assert_eq!(code, fs::read_to_string(example).expect(file), "the page differs from {file}");
        format!("cat > {file} <<'END'\n{code}END\n")
    });
    let lint = "javac -Xlint:all -Werror -d classes Shop.java";
    check(&["docs/clients.md"], &format!("{}{lint}{NODE}", saved.concat()));
}

#[test]
fn what_is_shown_may_leave_out_lines_and_parts_of_lines() {
    let fits = |shown: &str, said: &str| fit(&lines(shown), &lines(said));
    assert!(fits("a\n…\nb", "a\nx\ny\nb\n") && fits("a…c", "abbc") && fits("…\na", "a"));
    assert!(!fits("a", "a\nb") && !fits("a…c", "abb") && !fits("…\na", "b"));
}
