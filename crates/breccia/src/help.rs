//! The top-level help, which groups the commands by task. Clap can only list them in one section.

use clap::Command;

const GROUPS: [(&str, &[&str]); 9] = [
    ("Run nodes", &["dev", "serve"]),
    ("Read and write rows", &["table", "put", "get", "del", "cas", "merge", "scan", "history"]),
    ("Query and move data", &["sql", "reduce", "import", "export"]),
    ("Run your own code", &["new", "service", "calls", "fn"]),
    ("Inspect a cluster", &["doctor", "status", "nodes", "shards", "stats", "slow"]),
    (
        "Maintain a cluster",
        &["join-token", "plan", "safe-to-stop", "drain", "replicas", "split", "compact", "upgrade"],
    ),
    ("Back up and recover", &["backup", "check", "recover"]),
    (
        "Control access",
        &["login", "logout", "whoami", "user", "grant", "revoke", "token", "secure", "cert"],
    ),
    ("Other tools", &["bench", "completions", "man"]),
];

/// Replaces the list of commands in the help of `root` with one section for each task.
pub(crate) fn grouped(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in GROUPS {
        template += &format!("\n{header}{task}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{:width$}{literal:#}  {about}\n", command.get_name());
        }
    }
    template += "\nFor the options of a command, run `{bin} help COMMAND`.\n";
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn the_help_lists_every_command_once() {
        let help = grouped(Cli::command()).render_help().to_string();
        let listed: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        assert_eq!(listed, Cli::command().get_subcommands().count());
        for command in Cli::command().get_subcommands() {
            let line = format!("\n  {} ", command.get_name());
            assert_eq!(help.matches(&line).count(), 1, "{line}\n{help}");
        }
        assert!(help.contains("\nRun nodes:\n  dev ") && help.contains("--version"), "{help}");
    }
}
