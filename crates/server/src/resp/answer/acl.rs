//! Questions about users, and changes of them.

use breccia_node::Node;
use breccia_redis::encoder::Encoder;
use breccia_redis::error::ReplyError;
use breccia_redis::server::acl::{AclCommand, Rules, describe, line_of};
use breccia_types::UserChange;

/// Answers.
///
/// # Errors
/// Why it cannot be answered. Nothing is encoded then.
pub(crate) async fn answer(
    node: &Node,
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

async fn set(node: &Node, name: &str, rules: &Rules) -> Result<(), ReplyError> {
    let user = node.users().await?.into_iter().find(|user| user.name == name);
    let mut changes = rules.changes(user.as_deref())?;
    if let Some(password) = &rules.password {
        let hash = node.hash_password(name, password.clone()).await?;
        let before = user.as_ref().and_then(|user| user.password.as_ref());
        // In Redis both would count: clients with the old one must not be locked out unawares.
        if !rules.resets_password && before.is_some_and(|before| *before != hash) {
            let reason = "a user has one password: put resetpass before the new one";
            return Err(ReplyError::AclRules { reason });
        }
        changes.push(UserChange::SetPassword { password: Some(hash) });
    }
    Ok(node.set_user(name, changes).await?)
}
