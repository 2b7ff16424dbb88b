//! Reuses the pieces that are intact in the store, and repairs the others.

use std::sync::atomic::Ordering;

use super::Sending;
use crate::Error;
use crate::list::Piece;

impl Sending<'_> {
    /// Returns an intact piece with this hash. An object that cannot be read is replaced like a
    /// damaged one: if the whole store has failed, the write reports that.
    pub(super) async fn reuse(&self, sha256: &str) -> Option<Piece> {
        let piece = self.reusable.get(sha256).filter(|_| !self.unusable.lock().contains(sha256))?;
        let error = match self.confirm(piece).await {
            Ok(confirmed) => {
                self.progress.add_reused(piece.bytes);
                return Some(confirmed);
            }
            Err(error) => error,
        };
        self.unusable.lock().insert(sha256.to_owned());
        // The remains of a failed backup may have been deleted on purpose.
        if piece.backup <= self.upload.attempt.base {
            tracing::warn!(shard = %self.upload.shard, %error, "sending a piece again");
            self.found_damage.fetch_or(error.damaged_object().is_some(), Ordering::Relaxed);
        }
        None
    }

    pub(super) async fn confirm(&self, piece: &Piece) -> Result<Piece, Error> {
        let upload = self.upload;
        self.shared
            .repository
            .confirm(&upload.attempt, upload.shard, piece, &self.shared.reading)
            .await
    }

    /// Restores the object that `new` replaces, for the earlier backups that name it. A store may
    /// forbid that, so this backup does not depend on it.
    pub(super) async fn repair(&self, new: &Piece, contents: &[u8]) {
        let attempt = &self.upload.attempt;
        let old = self.reusable.get(&new.sha256).filter(|old| old.backup <= attempt.base);
        let Some(object) = old.map(|old| old.object(attempt.cluster)) else { return };
        let repaired = match self.seal(object.clone(), contents.to_vec()).await {
            Ok(sealed) => self.put(&object, sealed).await,
            Err(error) => Err(error),
        };
        if let Err(error) = repaired {
            tracing::error!(object, %error, "cannot repair an object that earlier backups need");
        }
    }
}
