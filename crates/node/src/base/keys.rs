//! The private keys of the cluster, with which its nodes authenticate each other.
//!
//! The meta shard identifies the valid keys, but does not store them. The keys are only sent
//! between nodes over TLS (`access::key_exchange`), and never appear in a log, snapshot or export.
//!
//! ```text
//! <data>/cluster-keys.json   the private keys; only the owner of the directory can read it
//! <data>/ca.pem              the certificates for clients to trust
//! ```
//!
//! A node that creates a key stores it before it proposes it to the meta shard. A committed key can
//! therefore be lost only with the node that created it, and the placement driver then creates
//! another one.

use std::fs::Permissions;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use breccia_membership::Sealing;
use breccia_resources::atomic_file::{self, Readers};
use breccia_tls::{ClientCertificate, GossipSeal, KeyError, Keyring, PeerTls};
use breccia_transport::TcpTransport;
use breccia_transport::tcp::Security;
use breccia_types::{Authorities, AuthorityId, ClusterId, KeysHeld, NodeId, Timestamp};
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;

const KEYS_FILE: &str = "cluster-keys.json";
const CERTIFICATES_FILE: &str = "ca.pem";

/// Why a node cannot use the keys of its cluster.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum KeysError {
    /// A key file cannot be read or written.
    #[error("cannot use {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The key file does not contain valid keys.
    #[error(
        "{path} is damaged ({reason}); remove it, and start the node with --join TOKEN, which \
         `breccia join-token` prints on another node"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// The keys cannot be created or used.
    #[error(transparent)]
    Keys(#[from] KeyError),
}

/// A node's copy of its cluster's keys.
pub(crate) struct Keys {
    node: NodeId,
    /// The data directory. Without one, the keys are kept only in memory.
    folder: Option<PathBuf>,
    now: Mutex<Now>,
    /// Held while the files are written, so that readers of the keys never wait for the disk.
    writing: Mutex<()>,
    /// The keys last given to the transport, and whether peers had to authenticate.
    secured: Mutex<(Option<Arc<Keyring>>, bool)>,
    sealing: watch::Sender<Sealing>,
    for_clients: ClientCertificate,
}

#[derive(Clone)]
struct Now {
    /// All keys in the node's file, which are the keys that it would use after a restart.
    held: Option<Arc<Keyring>>,
    /// The keys that the meta shard specifies, as far as this node knows.
    used: Option<Arc<Keyring>>,
}

impl Keys {
    /// Loads the node's stored keys. `names` are additional names for the certificate that clients
    /// see.
    pub(crate) fn open(
        node: NodeId,
        folder: Option<PathBuf>,
        names: Vec<String>,
    ) -> Result<Self, KeysError> {
        let path = folder.as_ref().map(|folder| folder.join(KEYS_FILE));
        let held = match path.map(|path| (std::fs::read(&path), path)) {
            None => None,
            Some((Err(error), _)) if error.kind() == io::ErrorKind::NotFound => None,
            Some((Err(source), path)) => return Err(KeysError::Io { path, source }),
            Some((Ok(bytes), path)) => Some(serde_json::from_slice(&bytes).map_err(|error| {
                // Omit serde's message, which could quote a secret.
                let reason = if error.is_data() {
                    "not in the key format of this version"
                } else {
                    "truncated or malformed"
                };
                let reason = reason.to_owned();
                KeysError::Damaged { path, reason }
            })?),
        };
        let held = held.map(Arc::new);
        // If the node missed a rotation while offline, it learns the new keys from nodes that have
        // cross-signed them with these.
        let now = Mutex::new(Now { used: held.clone(), held });
        let (sealing, for_clients) = (watch::Sender::default(), ClientCertificate::new(names));
        let (writing, secured) = Default::default();
        Ok(Self { node, folder, now, writing, secured, sealing, for_clients })
    }

    /// Runs work that may write the key files on a blocking thread.
    pub(crate) async fn on_disk<T: Send + 'static>(
        self: Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, KeysError> + Send + 'static,
    ) -> Result<T, KeysError> {
        let path = self.path();
        let done = tokio::task::spawn_blocking(move || work(&self)).await;
        done.map_err(|error| KeysError::Io { path, source: error.into() })?
    }

    /// The path of the key file.
    pub(crate) fn path(&self) -> PathBuf {
        self.folder.as_ref().map_or_else(PathBuf::new, |folder| folder.join(KEYS_FILE))
    }

    /// The keys that the node uses.
    pub(crate) fn used(&self) -> Option<Arc<Keyring>> {
        self.now.lock().used.clone()
    }

    /// The keys that the node reports to others. The report includes only what survives a restart,
    /// because the cluster drops the old key once no node signs with it.
    pub(crate) fn told(&self) -> KeysHeld {
        let now = self.now.lock();
        KeysHeld {
            held: now.held.as_ref().map(|held| held.ids()).unwrap_or_default(),
            shown: now.used.as_ref().and(now.held.as_ref()).map(|held| held.signing()),
        }
    }

    /// Whether the file names the key that signs.
    pub(crate) fn is_kept(&self) -> bool {
        self.told().shown == self.used().map(|used| used.signing())
    }

    /// Creates a cluster's first key or its next one. The key is valid once the meta shard records
    /// it.
    pub(crate) fn make(&self, cluster: ClusterId) -> Result<AuthorityId, KeysError> {
        let _writing = self.writing.lock();
        // An interrupted bootstrap leaves the key of a cluster that never existed.
        let next = match self.used().filter(|used| used.cluster() == cluster) {
            Some(used) => used.with_successor()?,
            None => Keyring::new(cluster)?,
        };
        self.write(&next)?;
        let made = next.ids().last().copied().unwrap_or_else(|| next.signing());
        self.now.lock().held = Some(Arc::new(next));
        Ok(made)
    }

    /// Stores and uses the keys that this new node has received from another node.
    pub(crate) fn adopt(&self, given: Keyring) -> Result<(), KeysError> {
        let _writing = self.writing.lock();
        self.write(&given)?;
        let given = Arc::new(given);
        *self.now.lock() = Now { held: Some(Arc::clone(&given)), used: Some(given) };
        Ok(())
    }

    /// Switches to the keys that `agreed` specifies, taking missing ones from `given`. Returns
    /// whether the node has all of them.
    pub(crate) fn follow(
        &self,
        agreed: &Authorities,
        given: Option<&Keyring>,
    ) -> Result<bool, KeysError> {
        let _writing = self.writing.lock();
        let now = self.now.lock().clone();
        // After a restart, the meta shard replays earlier steps.
        if let Some(held) = now.held.as_deref()
            && given.into_iter().chain([held]).any(|k| k.is_older(agreed.signing, held.signing()))
        {
            return Ok(true);
        }
        let known = now.held.as_deref().or(given);
        let Some(used) = known.and_then(|known| known.agreed(given, agreed)) else {
            return Ok(false);
        };
        let holds_all = |held: &&Arc<Keyring>| {
            let ids = held.ids();
            agreed.trusted.iter().all(|id| ids.contains(id))
        };
        // Keep a key that was created here and is not committed yet.
        let held = now.held.as_ref().filter(holds_all);
        let mut next = held.map_or_else(|| used.clone(), |held| held.without_replaced(agreed));
        // A crash may have occurred between writing the two files.
        let is_shown = self.folder.as_ref().is_none_or(|folder| {
            let shown = std::fs::read_to_string(folder.join(CERTIFICATES_FILE));
            shown.is_ok_and(|shown| shown == next.certificates())
        });
        if (now.held.as_deref() != Some(&next) || !is_shown)
            && let Err(error) = self.write(&next)
        {
            let Some(held) = held else { return Err(error) };
            next = Keyring::clone(held);
            // The file has every required key, so a node with a full disk can continue.
            tracing::warn!(%error, "cannot update the cluster's key file");
        }
        *self.now.lock() = Now { held: Some(Arc::new(next)), used: Some(Arc::new(used)) };
        Ok(true)
    }

    /// Secures the transport and gossip with the keys in use. If `is_required`, peers must
    /// authenticate after `grace`. Once a node has required authentication, it always does.
    pub(crate) fn secure(
        &self,
        network: Option<&TcpTransport>,
        is_required: bool,
        grace: Duration,
    ) -> Result<(), KeysError> {
        let (mut secured, now) = (self.secured.lock(), Instant::now());
        let asked_from = self.sealing.borrow().asked_from.or(is_required.then(|| now + grace));
        let (used, is_required) = (self.used(), asked_from.is_some());
        if *secured == (used.clone(), is_required) {
            return Ok(());
        }
        let tls = used.as_ref().map(|used| PeerTls::of_member(used, self.node)).transpose()?;
        let seal = used.as_ref().map(|used| GossipSeal::new(Keyring::clone(used))).transpose()?;
        self.sealing.send_replace(Sealing { seal: seal.map(Arc::new), asked_from });
        if let Some(network) = network {
            let grace = asked_from.map_or(Duration::ZERO, |from| from.duration_since(now));
            network.secure(Security { tls, is_required }, grace);
        }
        *secured = (used, is_required);
        Ok(())
    }

    /// Subscribes to the keys that encrypt gossip.
    pub(crate) fn sealing(&self) -> watch::Receiver<Sealing> {
        self.sealing.subscribe()
    }

    /// The certificate for clients that connected to `address`; `None` if the node has no keys.
    pub(crate) fn certificate_at(
        &self,
        address: IpAddr,
        at: Timestamp,
    ) -> Result<Option<Arc<CertifiedKey>>, KeyError> {
        let used = self.used();
        used.map(|used| self.for_clients.at(address, &used, at)).transpose()
    }

    fn write(&self, keyring: &Keyring) -> Result<(), KeysError> {
        let Some(folder) = &self.folder else { return Ok(()) };
        if let Err(error) = close_to_others(folder) {
            tracing::warn!(
                %error,
                "other users of this machine may be able to read the data directory"
            );
        }
        let secret = serde_json::to_vec(keyring).unwrap_or_default();
        let certificates = keyring.certificates();
        for (name, bytes, readers) in [
            (KEYS_FILE, secret.as_slice(), Readers::Owner),
            (CERTIFICATES_FILE, certificates.as_bytes(), Readers::All),
        ] {
            let path = folder.join(name);
            atomic_file::write(&path, bytes, readers)
                .map_err(|source| KeysError::Io { path, source })?;
        }
        Ok(())
    }
}

/// Removes other users' access to a directory, because reading its files bypasses all permissions.
fn close_to_others(folder: &Path) -> io::Result<()> {
    let mode = std::fs::metadata(folder)?.permissions().mode();
    std::fs::set_permissions(folder, Permissions::from_mode(mode & !0o007))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId::new([7; 16]);

    fn open(folder: &Path) -> Keys {
        Keys::open(NodeId::new(1), Some(folder.to_owned()), Vec::new()).expect("opens")
    }

    #[test]
    fn keys_are_kept_before_they_count_and_until_others_have_taken_their_place() {
        let data = tempfile::tempdir().expect("a directory");
        let keys = open(data.path());
        assert_eq!(keys.told(), KeysHeld::default());
        let first = keys.make(CLUSTER).expect("a key");
        assert_eq!(keys.told(), KeysHeld { held: vec![first], shown: None });
        let begun = Authorities::new(first, true);
        assert!(keys.follow(&begun, None).expect("writes"));
        let second = keys.make(CLUSTER).expect("a key");
        // Something else changed meanwhile.
        assert!(keys.follow(&begun, None).expect("writes"));
        assert_eq!(keys.told(), KeysHeld { held: vec![first, second], shown: Some(first) });
        let both = begun.with_successor(second);
        let again = open(data.path());
        assert!(again.follow(&both, None).expect("writes"));
        let only = Authorities::new(second, true);
        assert!(again.follow(&only, None).expect("writes"));
        assert_eq!(open(data.path()).told(), KeysHeld { held: vec![second], shown: Some(second) });
        let file = std::fs::metadata(data.path().join(KEYS_FILE)).expect("it is there");
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
        std::fs::write(data.path().join(CERTIFICATES_FILE), "from before").expect("writes");
        assert!(open(data.path()).follow(&only, None).expect("writes"));
        let shown = std::fs::read_to_string(data.path().join(CERTIFICATES_FILE)).expect("is there");
        assert_eq!(shown.matches("BEGIN CERTIFICATE").count(), 1);
    }

    /// The steps by which a second key comes to sign. The node has taken all but the last one.
    fn rotating(keys: &Keys) -> [Authorities; 3] {
        let begun = Authorities::new(keys.make(CLUSTER).expect("a key"), true);
        assert!(keys.follow(&begun, None).expect("writes"));
        let second = keys.make(CLUSTER).expect("a key");
        let both = begun.with_successor(second);
        assert!(keys.follow(&both, None).expect("writes"));
        [begun, both.clone(), Authorities { signing: second, ..both }]
    }

    #[test]
    fn a_node_that_cannot_write_tells_what_it_would_show_after_a_restart() {
        let data = tempfile::tempdir().expect("a directory");
        let keys = open(data.path());
        let [begun, _, changed] = rotating(&keys);
        let in_the_way = data.path().join(KEYS_FILE).with_extension("json.new");
        std::fs::create_dir(&in_the_way).expect("a directory");
        assert!(keys.follow(&changed, None).expect("goes on"));
        assert_eq!((keys.told().shown, keys.is_kept()), (Some(begun.signing), false));
        assert_eq!(keys.told(), open(data.path()).told());
        std::fs::remove_dir(&in_the_way).expect("it is there");
        assert!(keys.follow(&changed, None).expect("writes"));
        assert_eq!((keys.told().shown, keys.is_kept()), (Some(changed.signing), true));
        assert_eq!(keys.told(), open(data.path()).told());
    }

    #[test]
    fn steps_that_come_again_after_a_restart_do_not_bring_the_old_key_back() {
        let data = tempfile::tempdir().expect("a directory");
        let keys = open(data.path());
        let steps = rotating(&keys);
        assert!(keys.follow(&steps[2], None).expect("writes"));
        for step in &steps {
            assert!(open(data.path()).follow(step, None).expect("writes"));
            assert_eq!(open(data.path()).told(), keys.told());
        }
    }

    #[test]
    fn what_a_node_lacks_comes_from_another_one() {
        let (here, there) = (tempfile::tempdir(), tempfile::tempdir());
        let (here, there) = (here.expect("a directory"), there.expect("a directory"));
        let (here, there) = (open(here.path()), open(there.path()));
        let first = there.make(CLUSTER).expect("a key");
        let begun = Authorities::new(first, false);
        assert!(there.follow(&begun, None).expect("writes"));
        assert!(!here.follow(&begun, None).expect("nothing is written"));
        assert!(here.follow(&begun, there.used().as_deref()).expect("writes"));
        let second = there.make(CLUSTER).expect("a key");
        let both = begun.with_successor(second);
        assert!(there.follow(&both, None).expect("writes"));
        assert!(!here.follow(&both, None).expect("nothing is written"));
        assert!(here.follow(&both, there.used().as_deref()).expect("writes"));
        assert_eq!(here.told(), there.told());
    }

    #[test]
    fn other_keys_do_not_let_plain_text_in_again() {
        let keys = Keys::open(NodeId::new(1), None, Vec::new()).expect("opens");
        keys.secure(None, true, Duration::ZERO).expect("no keys");
        let asked_from = keys.sealing().borrow().asked_from;
        for is_required in [true, false] {
            let next = Authorities::new(keys.make(CLUSTER).expect("a key"), is_required);
            assert!(keys.follow(&next, None).expect("in memory"));
            keys.secure(None, is_required, Duration::from_secs(10)).expect("keys");
            assert_eq!(keys.sealing().borrow().asked_from, asked_from);
        }
    }

    #[test]
    fn a_torn_file_is_named_without_what_it_holds() {
        let data = tempfile::tempdir().expect("a directory");
        open(data.path()).make(CLUSTER).expect("a key");
        let path = data.path().join(KEYS_FILE);
        let whole = std::fs::read_to_string(&path).expect("reads");
        for length in [0, 1, whole.len() / 2, whole.len() - 1] {
            std::fs::write(&path, &whole[..length]).expect("writes");
            let error = Keys::open(NodeId::new(1), Some(data.path().to_owned()), Vec::new());
            let error = error.err().expect("torn").to_string();
            assert!(error.contains("--join TOKEN") && error.len() < 400, "{error}");
        }
    }
}
