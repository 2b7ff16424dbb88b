//! Decides which pieces are read again, and reads them.
//!
//! A list records when each piece was last known to be intact, and what the store said about its
//! object then. A backup trusts that record until the object changes or its turn comes.

use std::collections::HashSet;

use breccia_types::{ClusterId, ShardId};
use futures::{StreamExt, TryStreamExt, stream};

use crate::limits::{PIECES_IN_FLIGHT_MAX, REREAD_WITHIN_BACKUPS};
use crate::list::{Checked, Piece};
use crate::throttle::Throttle;
use crate::{Attempt, Backup, Damage, Error, Repository};

impl Piece {
    /// Whether backup `number` may rely on the piece without reading an object with this stamp. The
    /// hash spreads the turns over the backups, and a turn that a failed backup had is made up for.
    fn is_trusted(&self, stamp: &str, number: u64) -> bool {
        let digits = self.sha256.get(..8).unwrap_or_default();
        let offset = u64::from_str_radix(digits, 16).unwrap_or_default();
        let round = |backup: u64| backup.saturating_add(offset) / REREAD_WITHIN_BACKUPS;
        self.checked
            .as_ref()
            .is_some_and(|it| it.stamp == stamp && round(it.backup) == round(number))
    }
}

impl Repository {
    /// Returns the piece with a current record, if its object is intact.
    ///
    /// # Errors
    /// [`Error::Damaged`], or an error of the store.
    pub(crate) async fn confirm(
        &self,
        attempt: &Attempt,
        shard: ShardId,
        piece: &Piece,
        reading: &Throttle,
    ) -> Result<Piece, Error> {
        let object = piece.object(attempt.cluster);
        // The stamp precedes the read, so a change between the two is noticed next time.
        let stamp = self.store.stamp(&object).await?;
        let stamp = stamp.ok_or_else(|| Error::damaged(&object, Damage::Missing, Some(shard)))?;
        if piece.is_trusted(&stamp, attempt.number) {
            return Ok(piece.clone());
        }
        reading.admit(piece.bytes).await;
        self.reread(attempt.cluster, shard, piece.clone()).await?;
        Ok(Piece { checked: Some(Checked { backup: attempt.number, stamp }), ..piece.clone() })
    }

    async fn reread(&self, cluster: ClusterId, shard: ShardId, piece: Piece) -> Result<(), Error> {
        let _permit = self.fetching.acquire().await.map_err(Error::internal)?;
        self.read_piece(cluster, shard, piece).await.map(drop)
    }

    /// Returns the objects that every one of these backups needs. If such an object is damaged,
    /// none of them can be restored.
    pub(crate) async fn needed_by_all(
        &self,
        cluster: ClusterId,
        numbers: &[u64],
    ) -> Result<HashSet<String>, Error> {
        let mut shared: Option<HashSet<String>> = None;
        for number in numbers {
            let mut objects = HashSet::new();
            match self.add_pieces(cluster, *number, &mut objects).await {
                Err(error) if error.concerns_one_backup() => return Ok(HashSet::new()),
                added => added?,
            }
            objects.retain(|object| shared.as_ref().is_none_or(|it| it.contains(object)));
            shared = Some(objects);
        }
        Ok(shared.unwrap_or_default())
    }
}

impl Backup {
    /// Reads and checks every piece whose object is not among `skipped`.
    pub(crate) async fn reread_except(&self, skipped: &HashSet<String>) -> Result<(), Error> {
        let cluster = self.summary().cluster;
        for shard in &self.summary().shards {
            let list = self.list(shard.id).await?;
            let mut pieces: Vec<Piece> = list.pieces().cloned().collect();
            pieces.retain(|piece| !skipped.contains(&piece.object(cluster)));
            stream::iter(pieces)
                .map(|piece| self.repository.reread(cluster, shard.id, piece))
                .buffer_unordered(PIECES_IN_FLIGHT_MAX)
                .try_collect::<()>()
                .await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hashes::sha256;

    #[test]
    fn each_backup_rereads_its_share_and_a_round_covers_every_piece_once() {
        let piece = |index: u32| Piece {
            backup: 1,
            name: String::new(),
            bytes: 1,
            sha256: sha256(&index.to_be_bytes()),
            checked: Some(Checked { backup: 1, stamp: String::new() }),
        };
        let mut pieces: Vec<_> = (0..2_400).map(piece).collect();
        let mut total = 0;
        for number in 2..=1 + REREAD_WITHIN_BACKUPS {
            let mut share = 0;
            for piece in pieces.iter_mut().filter(|piece| !piece.is_trusted("", number)) {
                piece.checked = Some(Checked { backup: number, stamp: String::new() });
                share += 1;
            }
            assert!(share <= 150, "backup {number} reads {share} pieces");
            total += share;
        }
        assert_eq!(total, pieces.len());
        assert!(pieces.iter().all(|it| it.checked.as_ref().is_some_and(|it| it.backup > 1)));
    }
}
