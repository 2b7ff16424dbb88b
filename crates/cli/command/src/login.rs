//! The credentials of a connection, and the saved tokens of the operating system user.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::client::{Server, addresses};
use crate::exit::Failure;

/// The variable with a token, which takes precedence over a saved login.
const VARIABLE: &str = "BRECCIA_TOKEN";

/// The variable with the path of the CA certificates to trust. If it is set, all connections use
/// TLS.
pub(crate) const TRUSTED: &str = "BRECCIA_CA";

/// The credentials and TLS settings for connecting to a node.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Login {
    /// The token that signs the user in.
    pub token: Option<String>,
    /// The certificates to trust, if not those of the system.
    pub(crate) ca: Option<String>,
    /// A token that was given for TLS is never sent in plain text.
    pub(crate) tls: bool,
}

/// The saved logins by address. A token is sent only to the address that it was saved for.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Tokens(BTreeMap<String, Login>);

impl Login {
    /// The login for the addresses of `--server`: each part comes from the environment, or else
    /// from the saved logins.
    ///
    /// # Errors
    /// If the file of saved logins is damaged, the CA file cannot be read, or the addresses do not
    /// have the same token.
    pub fn at(server: &str) -> Result<Self, Failure> {
        let logins = Self::of_each(server)?;
        let token = logins.first().and_then(|login| login.token.clone());
        if logins.iter().any(|login| login.token != token) {
            return Err(Failure::usage(format!(
                "the nodes do not have the same saved token: run `breccia login --server {server}`"
            )));
        }
        Ok(Self { token, ..Self::without_token(&logins) })
    }

    /// The TLS settings for the addresses of `--server`, without a token. The certificates in the
    /// file `ca` replace those of the environment and the saved logins.
    pub fn anonymous(server: &str, ca: Option<&Path>) -> Result<Self, Failure> {
        let mut login = Self::without_token(&Self::of_each(server)?);
        if let Some(path) = ca {
            login.ca = Some(read_ca(path)?);
            login.tls = true;
        }
        Ok(login)
    }

    /// Saves this login for each address of `--server`, and returns the path of the file.
    pub fn save(&self, server: &str) -> Result<PathBuf> {
        let mut tokens = Tokens::read()?;
        for node in addresses(server) {
            tokens.0.insert(Server::plain(node).to_owned(), self.clone());
        }
        tokens.write()
    }

    fn of_each(server: &str) -> Result<Vec<Self>, Failure> {
        addresses(server).into_iter().map(Self::of_node).collect()
    }

    /// Combines the TLS settings of logins. Their CAs differ if a node was down during a rotation.
    fn without_token(logins: &[Self]) -> Self {
        let trusted: BTreeSet<_> = logins.iter().filter_map(|login| login.ca.clone()).collect();
        let ca = trusted.into_iter().reduce(|all, next| format!("{all}\n{next}"));
        Self { token: None, ca, tls: logins.iter().any(|login| login.tls) }
    }

    fn of_node(address: &str) -> Result<Self, Failure> {
        let token = env::var(VARIABLE).ok();
        let mut all = match Tokens::read() {
            Err(error) if token.is_none() => return Err(Failure::usage(format!("{error:#}"))),
            read => read.unwrap_or_default(),
        };
        let kept = all.0.remove(Server::plain(address)).unwrap_or_default();
        let named = env::var_os(TRUSTED).filter(|path| !path.is_empty());
        let ca = named.map(|path| read_ca(path.as_ref())).transpose()?.or(kept.ca);
        let tls = kept.tls || ca.is_some() || address.starts_with("https://");
        let token = token.or(kept.token).map(|token| token.trim().to_owned());
        Ok(Self { token: token.filter(|token| !token.is_empty()), ca, tls })
    }
}

fn read_ca(path: &Path) -> Result<String, Failure> {
    let reason = match fs::read_to_string(path) {
        Ok(text) if text.contains("-----END CERTIFICATE-----") => return Ok(text),
        Ok(_) => "the file contains no certificate in PEM format".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::usage(format!("cannot read the CA file {}: {reason}", path.display())))
}

/// Updates the logins that trust one of the certificates in `before` to trust those in `now`.
pub fn replace_ca(before: &str, now: &str) -> Result<()> {
    let mut tokens = Tokens::read()?;
    let kept = tokens.0.values_mut().filter_map(|login| login.ca.as_mut());
    let outdated: Vec<_> = kept.filter(|ca| before.contains(ca.trim())).collect();
    if !outdated.is_empty() {
        outdated.into_iter().for_each(|ca| now.clone_into(ca));
        tokens.write()?;
    }
    Ok(())
}

/// Updates the logins that trust the same CA as the connection to `address` to trust `current`,
/// which that connection has reported. A login keeps its CA unless its node can be verified with
/// the new one, because the node may present the operator's own certificate.
pub async fn follow_ca(address: &str, current: &str) -> Result<()> {
    let trusted = Login::of_each(address)?.into_iter().filter_map(|login| login.ca);
    let outdated: Vec<_> = trusted.filter(|ca| ca != current).collect();
    if outdated.is_empty() || current.is_empty() {
        return Ok(());
    }
    let probe = Login { token: None, ca: Some(current.to_owned()), tls: true };
    // With BRECCIA_TOKEN, commands work although the file is damaged.
    for (address, login) in Tokens::read().unwrap_or_default().0 {
        if login.ca.is_some_and(|ca| outdated.contains(&ca))
            && Server::connect_with(&address, &probe).await.is_ok()
        {
            let mut tokens = Tokens::read()?;
            tokens.0.entry(address).and_modify(|login| login.ca.clone_from(&probe.ca));
            tokens.write()?;
        }
    }
    Ok(())
}

/// Deletes the saved logins for the addresses of `--server`. Returns `false` if there were none.
pub fn forget(server: &str) -> Result<bool> {
    let mut tokens = Tokens::read()?;
    let saved = tokens.0.len();
    for node in addresses(server) {
        tokens.0.remove(Server::plain(node));
    }
    if tokens.0.len() == saved {
        return Ok(false);
    }
    tokens.write()?;
    Ok(true)
}

impl Tokens {
    fn path() -> Result<PathBuf> {
        let given = |name| env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let folder = given("XDG_CONFIG_HOME").or_else(|| Some(given("HOME")?.join(".config")));
        let folder = folder.with_context(|| {
            format!("cannot save the token because HOME is not set; set {VARIABLE} instead")
        })?;
        Ok(folder.join("breccia/tokens.toml"))
    }

    fn read() -> Result<Self> {
        let Ok(path) = Self::path() else { return Ok(Self::default()) };
        match fs::read_to_string(&path) {
            Ok(text) => {
                // The error would quote the line, with its token.
                toml::from_str(&text).ok().with_context(|| format!("{} is damaged", path.display()))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Replaces the file by one that only its owner can read.
    fn write(&self) -> Result<PathBuf> {
        let path = Self::path()?;
        let folder = path.parent().context("the path has no parent directory")?;
        let written = (|| {
            fs::create_dir_all(folder)?;
            // Several commands can write at once, which `atomic_file` does not allow.
            let mut file = NamedTempFile::new_in(folder)?;
            file.write_all(toml::to_string(self)?.as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            anyhow::Ok(())
        })();
        written.with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }
}
