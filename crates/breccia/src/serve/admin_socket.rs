//! `DATA/admin.sock`: the way in for whoever owns the data directory, whatever users there are.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;

const NAME: &str = "admin.sock";

/// A socket that only its owner can open. Its name goes when this is dropped.
pub(crate) struct AdminSocket(PathBuf);

impl AdminSocket {
    /// Listens in the data directory of a node that is open: what is left of an earlier run is replaced.
    ///
    /// # Errors
    /// If the file system knows no sockets, or the path is too long for one.
    pub(crate) fn listen(data: &Path) -> io::Result<(Self, UnixListener)> {
        // Nobody else can look into the folder, until the socket itself is closed to others.
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new()
            .prefix(".")
            .rand_bytes(4)
            .permissions(private)
            .tempdir_in(data)?;
        // Its path must be no longer than the last one: sockets allow a hundred bytes.
        let hidden = folder.path().join("new");
        let listener = UnixListener::bind(&hidden)?;
        fs::set_permissions(&hidden, Permissions::from_mode(0o600))?;
        let path = data.join(NAME);
        fs::rename(hidden, &path)?;
        Ok((Self(path), listener))
    }
}

impl Drop for AdminSocket {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::debug!(%error, "the admin socket is gone already");
        }
    }
}
