//! `DATA/admin.sock`, which gives the owner of the data directory full access without credentials.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;

const NAME: &str = "admin.sock";

/// A socket that only its owner can open. The file is removed on drop.
pub(crate) struct AdminSocket(PathBuf);

impl AdminSocket {
    /// Listens in the data directory, which the node must already have opened. A socket left by an
    /// earlier run is replaced.
    ///
    /// # Errors
    /// If the file system does not support sockets, or the path is too long for one.
    pub(crate) fn listen(data: &Path) -> io::Result<(Self, UnixListener)> {
        // Bind in a private directory, so that no other user can connect before the socket's
        // permissions are set.
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new()
            .prefix(".")
            .rand_bytes(4)
            .permissions(private)
            .tempdir_in(data)?;
        // This path must be no longer than the final one: socket paths are limited to about 100
        // bytes.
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
            tracing::debug!(%error, "cannot remove the admin socket");
        }
    }
}
