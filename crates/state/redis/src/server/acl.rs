//! ACL, which presents the users of the cluster in Redis's terms.
//!
//! A rule is accepted only if it is enforced. Rules for keys become grants, which apply in every
//! protocol. Rules for individual commands on keys are therefore rejected, because gRPC and REST
//! have different commands.

mod edits;

use breccia_types::redis::Database;
use breccia_types::table::REDIS_TABLE;
use breccia_types::{Grant, Right, User, UserChange};

use self::edits::Edits;
use super::{ServerCommand, help, server};
use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, answer};
use crate::connection::ConnectionCommand;
use crate::encoder::Encoder;
use crate::error::{ReplyError, shown};
use crate::front::Backend;
use crate::number::integer;
use crate::table::{self, Spec, commands, contain, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Server
    "acl" -2 [] NO_KEYS contain(ACL), "6.0.0" "O(N)" "Lists and changes users.";
};

const ACL: &[Spec] = commands! { Server
    "acl|whoami" 2 [NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| Ok(Command::Connection(ConnectionCommand::WhoAmI))),
        "6.0.0" "O(1)" "Returns the user that is signed in.";
    "acl|cat" -2 [NO_SCRIPT LOADING STALE] NO_KEYS parse(cat),
        "6.0.0" "O(1)" "Lists the categories, or the commands of one.";
    "acl|genpass" -2 [NO_SCRIPT LOADING STALE] NO_KEYS parse(genpass),
        "6.0.0" "O(1)" "Returns a random password.";
    "acl|users" 2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| acl(AclCommand::Names)),
        "6.0.0" "O(N)" "Lists the names of the users.";
    "acl|list" 2 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(|_, _| acl(AclCommand::List)),
        "6.0.0" "O(N)" "Lists the users with their rules.";
    "acl|getuser" 3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(|words, _| acl(AclCommand::Get(text(words.get(2))))),
        "6.0.0" "O(N)" "Describes a user.";
    "acl|setuser" -3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS parse(setuser),
        "6.0.0" "O(N)" "Adds or changes a user of the whole cluster.";
    "acl|deluser" -3 [ADMIN NO_SCRIPT LOADING STALE] NO_KEYS
        parse(|words, _| acl(AclCommand::Delete(words.from(2).map(text).collect()))),
        "6.0.0" "O(N)" "Removes users from the whole cluster.";
    "acl|help" 2 [LOADING STALE] NO_KEYS parse(help),
        "6.0.0" "O(1)" "Lists the subcommands.";
};

const BOTH: &[Right] = &[Right::Read, Right::Write];
/// The characters that have a special meaning in a pattern.
const SPECIAL: [char; 4] = ['*', '?', '[', '\\'];

/// A command that queries or changes users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AclCommand {
    /// Their names.
    Names,
    /// All with their rules.
    List,
    /// The one of this name.
    Get(String),
    /// Adds or changes the one of this name.
    Set(String, Rules),
    /// Removes those of these names.
    Delete(Vec<String>),
    /// A random password of so many hexadecimal digits.
    NewPassword(usize),
}

/// The combined effect of the rules of one SETUSER.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Rules {
    /// The password that is given.
    pub(crate) password: Option<String>,
    /// Whether the previous password and all tokens are revoked.
    pub(crate) resets_password: bool,
    is_on: Option<bool>,
    resets_all: bool,
    resets_keys: bool,
    /// Prefixes, each with what it allows.
    keys: Vec<(String, Right)>,
    /// Commands that are allowed or forbidden, in their order.
    commands: Vec<(Right, bool)>,
    /// The rules that do not become grants.
    edits: Edits,
}

/// Secrets are not for logs.
impl std::fmt::Debug for Rules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rules").finish_non_exhaustive()
    }
}

impl Rules {
    fn take(&mut self, rule: &str) -> Result<(), &'static str> {
        if let Some(password) = rule.strip_prefix('>') {
            let before = self.password.replace(password.to_owned());
            return before.map_or(Ok(()), |_| {
                Err("a user can have only one password, but any number of tokens")
            });
        }
        if let Some((kind, pattern)) = rule.split_once('~').filter(|_| rule.starts_with(['~', '%']))
        {
            let rights = match kind.to_ascii_uppercase().as_str() {
                "" | "%RW" | "%WR" => BOTH,
                "%R" => &[Right::Read],
                "%W" => &[Right::Write],
                _ => return Err("Syntax error"),
            };
            let prefix = prefix_of(pattern)
                .ok_or("a pattern must be a prefix followed by *, as in ~shop:*")?;
            self.keys.extend(rights.iter().map(|right| (prefix.clone(), *right)));
            return Ok(());
        }
        if let Some(pattern) = rule.strip_prefix('&') {
            return self.edits.take_channel(pattern);
        }
        match rule.to_ascii_lowercase().as_str() {
            "on" => self.is_on = Some(true),
            "off" => self.is_on = Some(false),
            "allkeys" => return self.take("~*"),
            "resetkeys" => (self.resets_keys, self.keys) = (true, Vec::new()),
            "resetpass" => (self.resets_password, self.password) = (true, None),
            "reset" => {
                self.resets_all = true;
                let all = ["resetpass", "resetkeys", "resetchannels", "off", "-@all"];
                return all.into_iter().try_for_each(|rule| self.take(rule));
            }
            "allchannels" => return self.take("&*"),
            "resetchannels" => self.edits.reset_channels(),
            "allcommands" => return self.take("+@all"),
            "nocommands" => return self.take("-@all"),
            all @ ("+@all" | "-@all") => {
                self.commands.extend(BOTH.iter().map(|it| (*it, all.starts_with('+'))));
                return self.edits.take_command(all);
            }
            "+@read" | "-@read" => self.commands.push((Right::Read, rule.starts_with('+'))),
            "+@write" | "-@write" => self.commands.push((Right::Write, rule.starts_with('+'))),
            // No user has selectors, and RESTORE checks every payload.
            "clearselectors" | "sanitize-payload" => {}
            "skip-sanitize-payload" => return Err("payloads are always checked"),
            _ if rule.starts_with('(') => {
                return Err("selectors are not supported: use several users");
            }
            "nopass" => return Err("every user needs a password or a token"),
            _ if rule.starts_with(['#', '!', '<']) => return Err("use resetpass and >password"),
            command if command.starts_with(['+', '-']) => return self.edits.take_command(command),
            _ => return Err("Syntax error"),
        }
        Ok(())
    }

    /// The changes that the rules make to a user, who may be new. A new password is not included.
    ///
    /// # Errors
    /// If the resulting permissions would differ from what the rules specify.
    pub(crate) fn changes(&self, user: Option<&User>) -> Result<Vec<UserChange>, ReplyError> {
        let grants = user.map_or(&[][..], |user| &user.grants);
        let (before, wanted) = (keys_of(grants), self.keys_after(grants)?);
        let is_of_redis =
            |grant: &Grant| BOTH.contains(&grant.right) && grant.on.as_deref() == Some(REDIS_TABLE);
        let (gone, kept): (Vec<_>, Vec<_>) = grants.iter().cloned().partition(|grant| {
            let key = (grant.prefix.clone().unwrap_or_default(), grant.right);
            self.resets_all
                || self.revokes_in_database(grant)
                || is_of_redis(grant) && !wanted.contains(&key)
        });
        let left = keys_of(&kept);
        if before.iter().any(|key| left.contains(key) && !wanted.contains(key)) {
            let reason = "the user has permissions on all tables: use reset, or `breccia revoke`";
            return Err(ReplyError::AclRules { reason });
        }
        let operates = |grant: &Grant| matches!(grant.right, Right::Operate | Right::Admin);
        if self.edits.forbids_operating && kept.iter().any(operates) {
            let reason = "the user may operate the cluster: use reset, or `breccia revoke`";
            return Err(ReplyError::AclRules { reason });
        }
        let mut changes: Vec<_> =
            gone.into_iter().map(|grant| UserChange::Revoke { grant }).collect();
        for (prefix, right) in wanted.into_iter().filter(|key| !left.contains(key)) {
            let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
            let grant = Grant { right, on: Some(REDIS_TABLE.to_owned()), prefix };
            changes.push(UserChange::Grant { grant });
        }
        let present = user.map(|user| &user.redis);
        let rules = self.edits.apply(present).map_err(|reason| ReplyError::AclRules { reason })?;
        changes.extend((present != Some(&rules)).then_some(UserChange::SetRedisRules { rules }));
        if let Some(user) = user.filter(|_| self.resets_password) {
            changes
                .extend(user.tokens.iter().map(|token| UserChange::RemoveToken { id: token.id }));
            changes.push(UserChange::SetPassword { password: None });
        }
        let is_on = self.is_on.or(user.is_none().then_some(false));
        changes.extend(is_on.map(|is_on| UserChange::SetDisabled { is_disabled: !is_on }));
        Ok(changes)
    }

    /// Whether the rules end a grant on a single database, such as `redis:3`.
    fn revokes_in_database(&self, grant: &Grant) -> bool {
        let database = grant.on.as_deref().and_then(Database::named);
        database.is_some_and(|database| database != Database::SPREAD)
            && BOTH.contains(&grant.right)
            && (self.resets_keys || self.said(grant.right) == Some(false))
    }

    /// Whether the last rule for the commands of this permission allows them, if there is one.
    fn said(&self, right: Right) -> Option<bool> {
        self.commands.iter().rfind(|of| of.0 == right).map(|of| of.1)
    }

    /// Returns the permissions on keys after the rules are applied. Redis keeps key rules and
    /// command rules separate, but a Breccia permission is both, so one without the other would be
    /// lost.
    fn keys_after(&self, grants: &[Grant]) -> Result<Vec<(String, Right)>, ReplyError> {
        let before = keys_of(grants);
        let may =
            |right| self.said(right).unwrap_or_else(|| before.iter().any(|key| key.1 == right));
        let all = before.iter().filter(|_| !self.resets_keys).chain(&self.keys);
        let wanted: Vec<_> = all.filter(|key| may(key.1)).cloned().collect();
        let lacks_keys = |right: &Right| {
            self.said(*right) == Some(true) && wanted.iter().all(|key| key.1 != *right)
        };
        let is_incomplete = match (self.keys.is_empty(), wanted.is_empty()) {
            (true, true) if self.edits.adds_channels() => false,
            (true, _) => BOTH.iter().any(lacks_keys),
            (false, is_empty) => is_empty,
        };
        if is_incomplete {
            let reason = "give key rules and command rules together, as in ~shop:* +@read +@write";
            return Err(ReplyError::AclRules { reason });
        }
        Ok(wanted)
    }
}

/// The prefix of a pattern whose only wildcard is a final `*`.
fn prefix_of(pattern: &str) -> Option<String> {
    let (mut prefix, mut letters) = (String::new(), pattern.strip_suffix('*')?.chars());
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => prefix.push(letters.next()?),
            _ if SPECIAL.contains(&letter) => return None,
            _ => prefix.push(letter),
        }
    }
    Some(prefix)
}

/// The prefixes of Redis keys that the grants cover, each with its permission, in sorted order.
fn keys_of(grants: &[Grant]) -> Vec<(String, Right)> {
    let mut keys = Vec::new();
    for grant in grants.iter().filter(|it| it.on.as_deref().is_none_or(|on| on == REDIS_TABLE)) {
        let rights = BOTH.iter().filter(|right| [**right, Right::Admin].contains(&grant.right));
        keys.extend(rights.map(|right| (grant.prefix.clone().unwrap_or_default(), *right)));
    }
    keys.sort();
    keys.dedup();
    keys
}

/// Whether a user is on, their keys, their channels, and their commands.
fn rules_of(user: &User) -> [String; 4] {
    let keys = keys_of(&user.grants);
    let by_prefix = || keys.chunk_by(|left, right| left.0 == right.0);
    let patterns = by_prefix().filter_map(|same| {
        let kind = match same {
            [(_, Right::Read)] => "%R",
            [_] => "%W",
            _ => "",
        };
        Some(format!("{kind}~{}", pattern_of(&same.first()?.0)))
    });
    let like_keys = || by_prefix().filter_map(|same| Some(pattern_of(&same.first()?.0))).collect();
    let channels = user.redis.channels.clone().unwrap_or_else(like_keys);
    let channels: Vec<_> = channels.iter().map(|pattern| format!("&{pattern}")).collect();
    let starts_with_all = user.redis.commands.first().is_none_or(|first| first != "-@all");
    let (base, other) = if starts_with_all { ('+', '-') } else { ('-', '+') };
    let differs = |right: &&Right| keys.iter().any(|key| key.1 == **right) != starts_with_all;
    let mut commands = vec![format!("{base}@all")];
    commands.extend(BOTH.iter().filter(differs).map(|right| format!("{other}@{right}")));
    commands.extend(user.redis.commands.iter().filter(|rule| *rule != "-@all").cloned());
    let state = if user.is_disabled { "off" } else { "on" };
    [
        state.to_owned(),
        patterns.collect::<Vec<_>>().join(" "),
        channels.join(" "),
        commands.join(" "),
    ]
}

/// The pattern that matches the names with a prefix.
fn pattern_of(prefix: &str) -> String {
    let quote = |letter| SPECIAL.contains(&letter).then_some('\\').into_iter().chain([letter]);
    prefix.chars().flat_map(quote).chain(['*']).collect()
}

/// A user as ACL LIST shows them.
pub(crate) fn line_of(user: &User) -> String {
    let [state, keys, channels, commands] = rules_of(user);
    let reset = if channels == "&*" { "" } else { "resetchannels" };
    let rules = [&state, &keys, reset, &channels, &commands];
    let rules = rules.into_iter().filter(|rules| !rules.is_empty());
    format!("user {} {}", user.name, rules.collect::<Vec<_>>().join(" "))
}

/// Encodes a user as ACL GETUSER does, but without the hash of the password.
pub(crate) fn describe(user: &User, reply: &mut Encoder) {
    let [state, keys, channels, commands] = rules_of(user);
    reply.map(6);
    reply.bulk(b"flags");
    reply.set(1);
    reply.bulk(state.as_bytes());
    reply.bulk(b"passwords");
    reply.array(0);
    for word in ["commands", &commands, "keys", &keys, "channels", &channels, "selectors"] {
        reply.bulk(word.as_bytes());
    }
    reply.array(0);
}

fn acl(command: AclCommand) -> Parsed {
    server(ServerCommand::Acl(Box::new(command)))
}

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

fn setuser(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let mut rules = Rules::default();
    for rule in arguments.from(3) {
        let taken = str::from_utf8(rule)
            .map_or(Err("the rule is not valid UTF-8"), |rule| rules.take(rule));
        // Anything other than a key or command rule may be a password.
        let is_plain = rule == b"nopass" || rule.first().is_some_and(|it| b"+-~%(&".contains(it));
        let rule = if is_plain { shown(rule) } else { "(redacted)".to_owned() };
        taken.map_err(|reason| ReplyError::AclRule { rule, reason })?;
    }
    acl(AclCommand::Set(text(arguments.get(2)), rules))
}

fn genpass(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let bits = match arguments.len() {
        2 => 256,
        3 => integer(arguments.get(2))?,
        _ => return Err(ReplyError::Arity { command: "acl|genpass" }),
    };
    let bits = usize::try_from(bits).ok().filter(|bits| (1..=4_096).contains(bits));
    acl(AclCommand::NewPassword(bits.ok_or(ReplyError::PasswordBits)?.div_ceil(4)))
}

fn cat(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let listed: Vec<_> = match arguments.len() {
        2 => {
            let mut all: Vec<_> = table::all().flat_map(Spec::categories).collect();
            all.sort_unstable();
            all.dedup();
            all.into_iter().map(|category| category.trim_start_matches('@')).collect()
        }
        3 => {
            let wanted = arguments.get(2);
            let is_in = |spec: &&Spec| {
                let mut categories = spec.categories().into_iter();
                categories.any(|category| {
                    category.trim_start_matches('@').as_bytes().eq_ignore_ascii_case(wanted)
                })
            };
            let found: Vec<_> = table::all().filter(is_in).map(|spec| spec.name).collect();
            if found.is_empty() {
                return Err(ReplyError::UnknownCategory { name: shown(wanted) });
            }
            found
        }
        _ => return Err(ReplyError::Arity { command: "acl|cat" }),
    };
    answer(move |reply| {
        reply.array(listed.len());
        listed.iter().for_each(|name| reply.bulk(name.as_bytes()));
    })
}

/// Executes an ACL command.
///
/// # Errors
/// If the command fails. Nothing is encoded in that case.
pub(crate) async fn execute(
    node: &dyn Backend,
    command: &AclCommand,
    reply: &mut Encoder,
) -> Result<(), ReplyError> {
    match command {
        AclCommand::Names | AclCommand::List => {
            let users = node.users().await?;
            reply.array(users.len());
            for user in users {
                let is_list = *command == AclCommand::List;
                reply.bulk(if is_list { line_of(&user) } else { user.name.clone() }.as_bytes());
            }
        }
        AclCommand::Get(name) => match node.users().await?.iter().find(|user| user.name == *name) {
            Some(user) => describe(user, reply),
            None => reply.null(),
        },
        AclCommand::Set(name, rules) => {
            set(node, name, rules).await?;
            reply.ok();
        }
        AclCommand::Delete(names) => {
            let mut users = node.users().await?;
            users.retain(|user| names.contains(&user.name));
            for user in &users {
                node.remove_user(&user.name).await?;
            }
            reply.count(users.len());
        }
        AclCommand::NewPassword(digits) => {
            let digit = |_| char::from_digit(rand::random_range(0..16), 16);
            reply.bulk((0..*digits).filter_map(digit).collect::<String>().as_bytes());
        }
    }
    Ok(())
}

async fn set(node: &dyn Backend, name: &str, rules: &Rules) -> Result<(), ReplyError> {
    let user = node.users().await?.into_iter().find(|user| user.name == name);
    let mut changes = rules.changes(user.as_deref())?;
    if let Some(password) = &rules.password {
        let hash = node.hash_password(name, password.clone()).await?;
        let before = user.as_ref().and_then(|user| user.password.as_ref());
        // Redis would accept both passwords. Clients with the old one must not be locked out by
        // accident.
        if !rules.resets_password && before.is_some_and(|before| *before != hash) {
            let reason = "a user can have only one password: put resetpass before the new one";
            return Err(ReplyError::AclRules { reason });
        }
        changes.push(UserChange::SetPassword { password: Some(hash) });
    }
    Ok(node.set_user(name, changes).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The user's line after commands, which `;` separates; or the first error.
    fn after(mut user: Option<User>, commands: &str) -> Result<String, String> {
        for command in commands.split(';') {
            let mut rules = Rules::default();
            command.split_whitespace().try_for_each(|rule| rules.take(rule))?;
            let changes = rules.changes(user.as_ref()).map_err(|error| error.to_string())?;
            let user = user.get_or_insert_with(|| User::new("u".to_owned()));
            assert!(changes.into_iter().all(|change| user.change(change)));
        }
        Ok(line_of(&user.expect("one")).replacen("user u ", "", 1))
    }

    #[test]
    fn rules_become_rights_and_read_back_as_rules() {
        for (commands, line) in [
            ("", "off resetchannels -@all"),
            ("ON allkeys allcommands &*", "on ~* &* +@all"),
            ("on ~a:* %R~b:* %w~c:* +@all", "on ~a:* %R~b:* %W~c:* resetchannels +@all"),
            ("on ~a:* +@all -@write", "on %R~a:* resetchannels +@all -@write"),
            ("on ~a:* +@read; ~b:*", "on %R~a:* %R~b:* resetchannels -@all +@read"),
            ("on ~a:* +@all; resetkeys ~b\\**; off", "off ~b\\** resetchannels +@all"),
            ("on ~a:* +@all; -@read", "on %W~a:* resetchannels +@all -@read"),
            ("on ~a:* &b +@all; reset", "off resetchannels -@all"),
            (
                "on &a &B?; &a +subscribe +@PubSub -subscribe",
                "on resetchannels &a &B? -@all +@pubsub -subscribe",
            ),
            ("on &a +@all -@admin", "on resetchannels &a +@all -@read -@write -@admin"),
            (
                "&a allchannels +ping; resetchannels nocommands +cluster|slots",
                "off resetchannels -@all +cluster|slots",
            ),
        ] {
            assert_eq!(after(None, commands).as_deref(), Ok(line), "{commands}");
            assert_eq!(after(None, line).as_deref(), Ok(line));
        }
    }

    #[test]
    fn what_could_not_be_kept_is_refused() {
        for commands in [
            "~* +@all -@dangerous",
            "~* +get",
            "~a +@all",
            "~*a* +@all",
            "~a\\* +@all",
            "%X~a* +@all",
            "nopass",
            ">one >two",
            "#00",
            "~a:*",
            "+@read",
            "~a:* +@read; +@write",
            "(~a* +@read)",
            "~* +@all -del",
            "~* +@all -@hash",
            "+@admin",
            "+config",
            "+select|0",
            "&* &a",
            "allchannels; &a",
            "skip-sanitize-payload",
        ] {
            assert!(after(None, commands).is_err(), "{commands}");
        }
        for right in [Right::Admin, Right::Read] {
            let user = User { grants: vec![Grant::everywhere(right)], ..User::new("u".to_owned()) };
            for narrower in ["-@read", "resetkeys ~a*"] {
                assert!(after(Some(user.clone()), narrower).is_err(), "{narrower}");
            }
            assert_eq!(after(Some(user), "reset on").as_deref(), Ok("on resetchannels -@all"));
        }
    }

    #[test]
    fn a_user_without_redis_rules_keeps_its_access_until_a_rule_changes_it() {
        let grant = |on: &str| Grant {
            right: Right::Read,
            on: Some(on.to_owned()),
            prefix: Some("a".to_owned()),
        };
        let user =
            User { grants: vec![grant("redis"), grant("redis:3")], ..User::new("u".to_owned()) };
        let after = |commands| after(Some(user.clone()), commands);
        assert_eq!(after("on").as_deref(), Ok("on %R~a* resetchannels &a* +@all -@write"));
        assert!(after("&b").is_err());
        assert_eq!(
            after("resetchannels &b -info").as_deref(),
            Ok("on %R~a* resetchannels &b +@all -@write -info")
        );
        let mut rules = Rules::default();
        rules.take("resetkeys").expect("a rule");
        let revoked = ["redis", "redis:3"].map(|on| UserChange::Revoke { grant: grant(on) });
        assert_eq!(rules.changes(Some(&user)).expect("accepted"), revoked);
    }

    #[test]
    fn a_rule_that_a_grant_would_override_is_rejected() {
        let user =
            User { grants: vec![Grant::everywhere(Right::Operate)], ..User::new("u".to_owned()) };
        for commands in ["-@all", "-@admin", "-config|set", "-@connection"] {
            assert!(after(Some(user.clone()), commands).is_err(), "{commands}");
        }
    }
}
