//! Parses the values of `--join`. A token is a secret, so no message quotes one.

use std::path::Path;

use breccia_command::exit::Failure;
use breccia_tls::Invitation;
use breccia_tls::invitation::BEGINS;

/// Returns the valid addresses and tokens, and the errors for the other values. Only a node that
/// already belongs to a cluster may ignore an invalid value: any other would bootstrap a new
/// cluster.
pub(super) fn read_all(
    values: &[String],
    data: &Path,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let (mut usable, mut ignored) = (Vec::new(), Vec::new());
    for value in values {
        match read(value) {
            Ok(text) => usable.push(text),
            Err(error) if belongs_to_cluster(data) => ignored.push(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    Ok((usable, ignored))
}

/// Whether a data directory records a cluster.
pub(crate) fn belongs_to_cluster(data: &Path) -> bool {
    cluster_of(data).is_some()
}

/// The ID of the cluster that a data directory belongs to, if any.
pub(crate) fn cluster_of(data: &Path) -> Option<String> {
    let identity = std::fs::read(data.join("node.json")).unwrap_or_default();
    let identity = serde_json::from_slice::<serde_json::Value>(&identity).unwrap_or_default();
    identity.get("cluster")?.as_str().map(str::to_owned)
}

/// Returns the address or token in a value, or in the file that the value names.
fn read(value: &str) -> Result<String, Failure> {
    let text = match value.strip_prefix('@') {
        Some(path) => std::fs::read_to_string(path).map_err(|error| {
            Failure::usage(without_tokens(&format!("--join: cannot read {path}: {error}")))
        })?,
        None => value.to_owned(),
    };
    // Email clients and terminals break long lines.
    let text: String = text.trim_start_matches('\u{feff}').split_whitespace().collect();
    if text.contains(BEGINS) {
        text.parse::<Invitation>().map_err(|error| Failure::usage(format!("--join: {error}")))?;
    } else if !text.contains(':') {
        return Err(Failure::usage(format!(
            "--join \"{text:.20}\" is not a valid address or token: use the --peer address of a \
             node (HOST:PORT), or a token from `breccia join-token`",
        )));
    }
    Ok(text)
}

/// Removes join tokens from a message.
pub(super) fn without_tokens(message: &str) -> String {
    let is_of_token = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    let mut parts = message.split(BEGINS);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |all, part| format!("{all}{BEGINS}…{}", part.trim_start_matches(is_of_token)))
}

#[cfg(test)]
mod tests {
    use breccia_tls::Keyring;
    use breccia_types::{ClusterId, Timestamp};

    use super::*;
    use crate::serve::config::Settings;

    #[test]
    fn a_token_is_read_as_people_save_it_and_is_in_no_message() {
        let keys = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let token = Invitation::new(&keys, vec!["n:1".to_owned()], Timestamp::MAX);
        let token = String::from(token.expect("a token"));
        let (start, end) = token.split_at(60);
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, format!("\u{feff}{start}\r\n {end}\r\n")).expect("written");
        assert_eq!(read(&format!("@{}", file.path().display())).expect("whole"), token);
        for error in [
            read(&token[1..]).err(),
            read(&format!("@{token}")).err(),
            read(&format!("{{\"token\":\"{token}\"}}")).err(),
            Settings::from_toml(&format!("join = \"{token}\"")).err(),
            Settings::from_toml(&format!("join = [{token}]")).err(),
        ] {
            let said = error.expect("refused").to_string();
            assert!(said.contains("join") && !said.contains(&end[..20]), "{said}");
        }
    }
}
