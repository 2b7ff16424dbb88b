//! Validates `--peers`, and reads `--secret`. No message quotes what may be the secret itself.

use std::collections::BTreeSet;
use std::io::Read;

use breccia_command::exit::Failure;
use breccia_node::{Discovery, SharedSecret};

const CREATE: &str = "create one with `head -c 32 /dev/urandom | base64 > FILE`";
/// A longer file is not a secret, and might be a device that never ends.
const FILE_BYTES_MAX: u16 = 4 << 10;

/// Returns the settings with which a new node finds its cluster.
pub(super) fn read(
    peers: &[String],
    secret: Option<&str>,
    is_secured: bool,
) -> Result<Discovery, Failure> {
    let mut discovery = Discovery::default();
    discovery.peers = peers.iter().map(|peer| peer.trim().to_owned()).collect();
    discovery.peers.retain(|peer| !peer.is_empty());
    let mut seen = BTreeSet::new();
    for peer in &discovery.peers {
        let port = peer.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if port.is_none_or(|port| port == 0) || peer.contains([',', '/']) {
            let message = format!(
                "--peers {peer:?} is not a valid address: use HOST:PORT, such as db-1:7401"
            );
            return Err(Failure::usage(message));
        }
        if !seen.insert(peer) {
            return Err(Failure::usage(format!("--peers lists {peer} twice")));
        }
    }
    match secret {
        Some(path) => discovery.secret = read_secret(path.strip_prefix('@').unwrap_or(path))?,
        None if is_secured && !discovery.peers.is_empty() => {
            let message = format!(
                "other machines can reach this node, so --peers needs --secret FILE: {CREATE}"
            );
            return Err(Failure::usage(message));
        }
        None => {}
    }
    Ok(discovery)
}

fn read_secret(path: &str) -> Result<SharedSecret, Failure> {
    let (mut bytes, limit) = (Vec::new(), u64::from(FILE_BYTES_MAX) + 1);
    let read = std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    let length = read.map_err(|error| {
        Failure::usage(format!("--secret: cannot read the file that it names: {error}"))
    })?;
    // Editors add a byte order mark or a line break.
    let text = std::str::from_utf8(&bytes).map(|text| text.trim_start_matches('\u{feff}').trim());
    let secret = SharedSecret::new(text.map_or(&bytes, str::as_bytes));
    secret.filter(|_| length <= FILE_BYTES_MAX.into()).ok_or_else(|| {
        let least = SharedSecret::BYTES_MIN;
        Failure::usage(format!(
            "--secret: {path} must have {least} to {FILE_BYTES_MAX} bytes: {CREATE}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_the_same_however_it_was_saved_and_is_in_no_message() {
        let (file, text) = (tempfile::NamedTempFile::new().expect("a file"), "s".repeat(32));
        let saved = |content: String| {
            std::fs::write(&file, content).expect("written");
            read(&[], Some(&format!("@{}", file.path().display())), true)
        };
        let clean = saved(text.clone()).expect("valid");
        assert_eq!(saved(format!("\u{feff}{text}\r\n")).expect("valid"), clean);
        for error in
            [saved(text[1..].to_owned()), saved(text.repeat(200)), read(&[], Some(&text), true)]
        {
            let message = error.expect_err("invalid").to_string();
            assert!(message.contains("--secret") && !message.contains(&text[1..]), "{message}");
        }
    }

    #[test]
    fn peers_are_distinct_addresses_and_need_a_secret_in_a_secured_cluster() {
        for (peers, is_secured, expected) in [
            (&["a"][..], false, "HOST:PORT"),
            (&["http://a:1"], false, "HOST:PORT"),
            (&["a:1", " a:1"], false, "twice"),
            (&["a:1"], true, "needs --secret"),
        ] {
            let peers: Vec<_> = peers.iter().map(ToString::to_string).collect();
            let message = read(&peers, None, is_secured).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
