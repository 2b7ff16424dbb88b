//! Decides which clients sign in by SCRAM, without revealing which users exist.

use std::sync::Arc;

use breccia_postgres::Derivation;
use breccia_types::User;
use sha2::{Digest, Sha256};

/// Returns the parameters for a name. `own` returns those of a user who signs in by SCRAM.
///
/// A name without a user imitates one of the users: the same one on every node, and with a salt of
/// its own. The choice depends on a stored password, so a client cannot compute it.
pub(super) fn derivation(
    name: &str,
    users: &[Arc<User>],
    own: impl Fn(&str) -> Option<Derivation>,
) -> Option<Derivation> {
    let secret = users.iter().find_map(|user| user.password.as_ref())?;
    let digest = |purpose: &str| -> [u8; 32] {
        let keyed = Sha256::new().chain_update(&secret.0).chain_update([0]);
        keyed.chain_update(name).chain_update([0]).chain_update(purpose).finalize().into()
    };
    // This comes first, so that the response takes equally long for any name.
    let model = users.iter().min_by_key(|user| digest(&user.name))?;
    if users.iter().any(|user| user.name == name) {
        return own(name);
    }
    let model = own(&model.name)?;
    let salt = digest("").into_iter().cycle().take(model.salt.len()).collect();
    Some(Derivation { salt, ..model })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use breccia_types::access::PasswordHash;

    use super::*;

    fn users(names: &[&str]) -> Vec<Arc<User>> {
        let user = |name: &&str| {
            let mut user = User::new((*name).to_owned());
            user.password = Some(PasswordHash(format!("hash of {name}")));
            Arc::new(user)
        };
        names.iter().map(user).collect()
    }

    fn own(name: &str) -> Option<Derivation> {
        name.starts_with("scram").then(|| Derivation { iterations: 4_096, salt: vec![7; 16] })
    }

    #[test]
    fn unknown_names_get_the_methods_that_users_have_and_stable_salts_of_their_own() {
        let asked = |names: &[&str]| {
            Vec::from_iter((0..64).map(|it| derivation(&format!("x{it}"), &users(names), own)))
        };
        assert!(asked(&["plain"]).iter().all(Option::is_none));
        let mixed = asked(&["plain", "scram"]);
        assert!(mixed.iter().any(Option::is_none) && mixed.iter().any(Option::is_some));
        assert_eq!(mixed, asked(&["plain", "scram"]));
        let salts = BTreeSet::from_iter(asked(&["scram"]).into_iter().map(|it| it.unwrap().salt));
        assert!(salts.len() == 64 && salts.iter().all(|salt| salt.len() == 16));
        assert_eq!(derivation("scram", &users(&["plain", "scram"]), own), own("scram"));
    }
}
