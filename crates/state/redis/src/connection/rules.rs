//! The meaning of a user's ACL rules for channels, and for the commands that no grant covers.

use breccia_types::redis::RedisRules;

use crate::glob;
use crate::messages::subscriptions::Topic;
use crate::table::{Group, Spec, flags};

/// Whether the rules decide on a command. Grants alone decide on commands that access keys or
/// operate the cluster, because other protocols can do the same.
pub(crate) fn govern(spec: &Spec) -> bool {
    let is = |flag| spec.flags.has(flag);
    let accesses_keys = (is(flags::READ) || is(flags::WRITE)) && spec.group != Group::Scripting;
    !(accesses_keys || is(flags::ADMIN) || is(flags::NO_AUTH))
}

/// Whether the rules allow a command.
pub(crate) fn allow_command(rules: &RedisRules, spec: &Spec) -> bool {
    let names_it = |rule: &&String| rule.get(1..).is_some_and(|name| is_named(spec, name));
    !govern(spec) || rules.commands.iter().rfind(names_it).is_none_or(|it| it.starts_with('+'))
}

/// Whether `name` is that of a command, of its container, or of a category that rules can name.
pub(crate) fn is_named(spec: &Spec, name: &str) -> bool {
    let container = spec.name.split_once('|').map_or(spec.name, |(container, _)| container);
    match name {
        "@all" => true,
        "@admin" => spec.flags.has(flags::ADMIN),
        "@pubsub" => spec.group == Group::Pubsub,
        "@scripting" => spec.group == Group::Scripting,
        "@transaction" => spec.group == Group::Transactions,
        "@connection" => {
            spec.group == Group::Connection
                || matches!(container, "asking" | "command" | "readonly" | "readwrite" | "wait")
        }
        _ => name == spec.name || name == container,
    }
}

/// Whether patterns allow a channel. As in Redis, a subscription to a pattern needs that very
/// pattern, or `*`.
pub(crate) fn allow_channel(patterns: &[String], topic: Topic, name: &[u8]) -> bool {
    patterns.iter().any(|pattern| match topic {
        Topic::Pattern => pattern == "*" || pattern.as_bytes() == name,
        _ => glob::matches(pattern.as_bytes(), name),
    })
}
