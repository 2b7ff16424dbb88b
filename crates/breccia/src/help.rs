//! The top-level help, which groups the commands by task. Clap can only list them in one section.

use clap::Command;

const GROUPS: [(&str, &[&str]); 9] = [
    ("Run nodes", &["dev", "serve"]),
    ("Read and write rows", &["table", "put", "get", "del", "cas", "merge", "scan", "history"]),
    ("Query and move data", &["sql", "index", "reduce", "import", "export", "changes"]),
    ("Run your own code", &["new", "service", "calls", "fn"]),
    ("Inspect a cluster", &["doctor", "status", "nodes", "shards", "stats", "slow", "connections"]),
    (
        "Maintain a cluster",
        &[
            "join-token",
            "plan",
            "safe-to-stop",
            "maintenance",
            "probe",
            "step-down",
            "drain",
            "replicas",
            "split",
            "balance",
            "compact",
            "upgrade",
        ],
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
    let header = root.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for line in command_list(&root).lines() {
        let text = console::strip_ansi_codes(line);
        let name = text.strip_prefix("  ").and_then(|text| text.split(' ').next());
        if let Some((task, _)) = GROUPS.iter().find(|(_, names)| names.first() == name.as_ref()) {
            template += &format!("\n{header}{task}:{header:#}\n");
        }
        template += &format!("{line}\n");
    }
    template += "\nFor the options of a command, run `{bin} help COMMAND`.\n";
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

/// The commands in the order of their groups, which clap aligns and wraps for the terminal.
fn command_list(root: &Command) -> String {
    let names = GROUPS.iter().flat_map(|(_, names)| names.iter().copied());
    let commands = names.filter_map(|name| {
        Some(Command::new(name).about(root.find_subcommand(name)?.get_about()?.clone()))
    });
    let list = Command::new("list").subcommands(commands).disable_help_subcommand(true);
    list.help_template("{subcommands}").render_help().ansi().to_string()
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
