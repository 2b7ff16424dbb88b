//! An interactive SQL shell with history.

use std::path::PathBuf;

use anyhow::Result;
use breccia_command::client::Server;
use breccia_command::exit::Exit;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;

use super::{SqlArgs, answer, write};

const HELP: &str = "\
A query ends with a semicolon and may span several lines. Other commands:
  \\d          list the tables
  \\d TABLE    list the columns of a table
  \\q          quit (or press Ctrl-D)
Ctrl-C discards the current input or cancels the running query.
The Up and Down keys browse the history.";
const TABLES: &str = "select table_name as name from information_schema.tables \
                      where table_schema = 'public' order by 1";

/// A complete input.
enum Line {
    Query(String),
    Help,
    Quit,
    Nothing,
}

/// Reads and runs queries until the user quits.
pub(super) async fn run(server: Server, args: SqlArgs) -> Result<Exit> {
    let mut editor = DefaultEditor::new()?;
    let history = history_file();
    if let Some(file) = &history {
        // The file does not exist on the first run.
        let _ = editor.load_history(file);
    }
    println!("breccia sql, connected to {}; type \\? for help, \\q to quit", args.server.server);
    let mut typed = String::new();
    loop {
        let prompt = if typed.is_empty() { "breccia> " } else { "     ... " };
        // Reading a line blocks indefinitely, and nothing else runs in the meantime.
        let line = tokio::task::block_in_place(|| editor.readline(prompt));
        match line {
            Ok(line) => typed.push_str(&line),
            Err(ReadlineError::Interrupted) => {
                typed.clear();
                continue;
            }
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error.into()),
        }
        let Some(line) = whole(&typed) else {
            typed.push('\n');
            continue;
        };
        let _ = editor.add_history_entry(typed.trim());
        typed.clear();
        match line {
            Line::Nothing => {}
            Line::Quit => break,
            Line::Help => println!("{HELP}"),
            Line::Query(statement) if args.write && !only_reads(&statement) => {
                if let Err(error) = write::run(&server, &args, &statement).await {
                    eprintln!("error: {error:#}");
                }
            }
            Line::Query(query) => tokio::select! {
                shown = answer::show(&server, &args, &query) => {
                    if let Err(error) = shown {
                        eprintln!("error: {error:#}");
                    }
                }
                _ = tokio::signal::ctrl_c() => eprintln!("canceled"),
            },
        }
    }
    if let Some(file) = &history {
        // A failure to save the history is not an error.
        let _ = editor.save_history(file);
    }
    Ok(Exit::Done)
}

/// Parses the input, or returns `None` if it is not yet complete.
fn whole(typed: &str) -> Option<Line> {
    let typed = typed.trim();
    if let Some(command) = typed.strip_prefix('\\') {
        let (word, rest) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
        return Some(match (word, rest.trim().trim_end_matches(';')) {
            ("q", _) => Line::Quit,
            ("d" | "dt", "") => Line::Query(TABLES.to_owned()),
            ("d", table) => Line::Query(columns_of(table)),
            _ => Line::Help,
        });
    }
    match (typed, typed.strip_suffix(';')) {
        ("" | ";", _) => Some(Line::Nothing),
        ("quit" | "exit", _) => Some(Line::Quit),
        (_, Some(query)) => Some(Line::Query(query.to_owned())),
        (_, None) => None,
    }
}

/// Whether an input to a shell that allows writes is a plain query.
fn only_reads(statement: &str) -> bool {
    let first = statement.split_whitespace().next().unwrap_or_default();
    ["select", "table", "values"].iter().any(|word| first.eq_ignore_ascii_case(word))
}

fn columns_of(table: &str) -> String {
    let name = table.trim_matches('"').replace('"', "\"\"").replace('\'', "''");
    format!(
        "select attname as name, format_type(atttypid, atttypmod) as type, not attnotnull as \
         nullable from pg_attribute where attrelid = '\"{name}\"'::regclass and attnum > 0 \
         order by attnum"
    )
}

fn history_file() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".local/state"));
    let folder = state.or(home)?.join("breccia");
    std::fs::create_dir_all(&folder).ok()?;
    Some(folder.join("sql-history"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_whole_at_its_semicolon_and_a_command_at_the_end_of_its_line() {
        assert!(whole("select 1").is_none());
        assert!(matches!(whole("select\n1 ; "), Some(Line::Query(query)) if query == "select\n1 "));
        assert!(matches!(whole(r"\d"), Some(Line::Query(query)) if query == TABLES));
        let columns = whole(r#"\d "Its;"#);
        assert!(matches!(columns, Some(Line::Query(query)) if query.contains(r#"'"Its"'"#)));
        assert!(matches!(whole(r"\q"), Some(Line::Quit)));
        assert!(matches!(whole(r"\x"), Some(Line::Help)));
        assert!(matches!(whole("  "), Some(Line::Nothing)));
    }
}
