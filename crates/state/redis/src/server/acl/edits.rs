//! The rules of ACL SETUSER for channels, and for the commands that no grant covers.

use breccia_types::redis::RedisRules;

use crate::connection::rules::is_named;
use crate::limits::CHANNEL_RULE_BYTES_MAX;
use crate::table::{self, Group, Spec, flags};

const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is \
    not valid and does not have any effect. Try 'resetchannels' to start with an empty list of channels";
const NOT_ENFORCEABLE: &str = "commands on keys can be named only as @read, @write or @all, because \
    other protocols reach the same keys; the other categories are @admin, @connection, @pubsub, \
    @scripting and @transaction";

/// The changes that one SETUSER makes to a user's [`RedisRules`].
#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct Edits {
    commands: Vec<String>,
    resets_channels: bool,
    channels: Vec<String>,
    /// Whether a rule forbids a command that the permission `operate` allows.
    pub(super) forbids_operating: bool,
}

impl Edits {
    /// Takes a rule in lower case that starts with `+` or `-`.
    pub(super) fn take_command(&mut self, rule: &str) -> Result<(), &'static str> {
        let name = rule.get(1..).unwrap_or_default();
        let all = table::all().flat_map(|spec| [spec].into_iter().chain(spec.subcommands()));
        let named: Vec<_> = all.filter(|spec| is_named(spec, name)).collect();
        let is_category = name.starts_with('@');
        let accesses_keys = |spec: &&Spec| {
            spec.group != Group::Scripting
                && (spec.flags.has(flags::READ) || spec.flags.has(flags::WRITE))
        };
        let operates = named.iter().any(|spec| spec.flags.has(flags::ADMIN));
        match (named.is_empty(), is_category) {
            (true, false) => return Err("Unknown command or category name in ACL"),
            (true, true) => return Err(NOT_ENFORCEABLE),
            (false, false) if named.iter().any(accesses_keys) => return Err(NOT_ENFORCEABLE),
            _ if operates && rule.starts_with('+') && (!is_category || name == "@admin") => {
                return Err(
                    "administrative commands need `breccia grant USER operate`, or `admin`",
                );
            }
            _ => {}
        }
        self.forbids_operating &= rule != "+@all";
        self.forbids_operating |= operates && rule.starts_with('-');
        self.commands.push(rule.to_owned());
        Ok(())
    }

    /// Takes the pattern of a rule that starts with `&`.
    pub(super) fn take_channel(&mut self, pattern: &str) -> Result<(), &'static str> {
        if pattern.contains(|letter: char| letter.is_ascii_whitespace() || letter == '\0') {
            return Err("Syntax error");
        }
        if pattern == "*" {
            self.reset_channels();
        }
        self.channels.push(pattern.to_owned());
        Ok(())
    }

    pub(super) fn reset_channels(&mut self) {
        self.resets_channels = true;
        self.channels.clear();
    }

    pub(super) const fn adds_channels(&self) -> bool {
        !self.channels.is_empty()
    }

    /// Returns the rules after the changes. As in Redis, a new user starts with nothing.
    pub(super) fn apply(&self, before: Option<&RedisRules>) -> Result<RedisRules, &'static str> {
        let nothing =
            || RedisRules { commands: vec!["-@all".to_owned()], channels: Some(Vec::new()) };
        let mut rules = before.cloned().unwrap_or_else(nothing);
        for rule in &self.commands {
            let name = rule.get(1..);
            rules.commands.retain(|earlier| name != Some("@all") && earlier.get(1..) != name);
            rules.commands.extend((rule != "+@all").then(|| rule.clone()));
        }
        if self.resets_channels {
            rules.channels = Some(Vec::new());
        }
        for pattern in &self.channels {
            let patterns = rules.channels.as_mut().ok_or(
                "the user's permissions on keys also apply to channels: put resetchannels first",
            )?;
            if patterns.iter().any(|present| present == "*") {
                return Err(AFTER_ALL_CHANNELS);
            }
            patterns.extend((!patterns.contains(pattern)).then(|| pattern.clone()));
            if patterns.iter().map(|it| it.len() + 1).sum::<usize>() > CHANNEL_RULE_BYTES_MAX {
                return Err("the channel patterns of a user can have 4 KiB in total");
            }
        }
        Ok(rules)
    }
}
