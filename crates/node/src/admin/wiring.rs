//! Assembles the types that carry out backups, cuts, recoveries, splits, inspections, change feeds,
//! indexes and replacements.

use std::sync::Arc;

use super::backup_sources::choose_replicas;
use super::catalog::NodeCatalog;
use crate::backup::{self, BackupRequest, BackupResponse};
use crate::cluster::control::{Answer, Ask};
use crate::cut::{CutCoordinator, CutParticipant};
use crate::feeds::ChangeFeeds;
use crate::handles::Wiring;
use crate::indexes::{Builder, TableIndexes};
use crate::inspect::{Collector, Inspector};
use crate::node::{Node, WeakNode};
use crate::recovery::{self, Survivor};
use crate::replace::Replacer;
use crate::restore::VerifyOptions;
use crate::rpc::{AskError, Rpc};
use crate::split::seal::Splitter;
use crate::storage::directory::TEMPORARY_DIRECTORY;
use crate::storage::space::Disk;
use crate::typed::TypedTables;

const CLOSED: &str = "the node is shutting down";

impl Node {
    /// Returns the interface for configuring and reading change feeds.
    #[must_use]
    pub fn feeds(&self) -> ChangeFeeds {
        ChangeFeeds {
            view: Arc::clone(&self.inner.shared.view),
            router: self.inner.requests.router.clone(),
            watches: Arc::clone(&self.inner.feed_watches),
            catalog: Arc::new(NodeCatalog { node: self.clone() }),
        }
    }

    /// Returns the interface for creating, listing and dropping the indexes of tables.
    #[must_use]
    pub fn indexes(&self) -> TableIndexes {
        TableIndexes {
            catalog: Arc::new(NodeCatalog { node: self.clone() }),
            collector: self.wiring().collector(),
            monitor: Arc::clone(&self.inner.index_builds),
        }
    }

    /// Returns the interface for creating, truncating and loading typed tables.
    #[must_use]
    pub fn typed_tables(&self) -> TypedTables {
        TypedTables {
            catalog: Arc::new(NodeCatalog { node: self.clone() }),
            meta: self.inner.cluster.meta.clone(),
            reservations: Arc::clone(&self.inner.identities),
        }
    }

    /// Returns the interface for staging, publishing and rolling back tables.
    #[must_use]
    pub fn replacements(&self) -> Replacer {
        Replacer {
            view: Arc::clone(&self.inner.shared.view),
            catalog: Arc::new(NodeCatalog { node: self.clone() }),
            meta: self.inner.cluster.meta.clone(),
            discards_writes: false,
        }
    }
}

impl Wiring {
    pub(crate) fn backup_coordinator(&self) -> backup::Coordinator {
        let (inner, weak) = (&self.node.inner, WeakNode::new(&self.node.inner));
        backup::Coordinator {
            node: self.node.id(),
            started: inner.started,
            backups: Arc::clone(&inner.backups),
            meta: inner.cluster.meta.clone(),
            shards: Arc::clone(&inner.shared.shards),
            clock: Arc::clone(&inner.shared.clock),
            cuts: self.cut_coordinator(),
            rpc: self.backup_rpc(),
            choose_sources: Box::new(move |last| {
                let node = weak.upgrade().map(Node::of);
                Box::pin(async move {
                    let overview = node.ok_or(CLOSED)?.reports().overview().await;
                    choose_replicas(&overview.map_err(|error| error.to_string())?.shards, &last)
                })
            }),
        }
    }

    pub(crate) fn backup_worker(&self) -> backup::Worker {
        let (storage, cuts) = (&self.node.inner.storage.options, self.cut_participant());
        let scratch = storage.data_dir.as_ref().map(|data| data.join(TEMPORARY_DIRECTORY));
        let mut verify_options = VerifyOptions::new(scratch.unwrap_or_else(std::env::temp_dir));
        verify_options.disk_reserve_bytes = storage.disk_reserve_bytes;
        backup::Worker {
            backups: Arc::clone(&self.node.inner.backups),
            view: Arc::clone(&self.node.inner.shared.view),
            disk: cuts.disk.clone(),
            cuts,
            verify_options,
        }
    }

    pub(super) fn backup_rpc(&self) -> Rpc<BackupRequest, BackupResponse> {
        self.rpc(
            |request| Ask::Backup { request },
            |answer| match answer {
                Answer::Backup { response } => Some(response),
                _ => None,
            },
        )
    }

    pub(crate) fn cut_coordinator(&self) -> CutCoordinator {
        CutCoordinator {
            view: Arc::clone(&self.node.inner.shared.view),
            clock: Arc::clone(&self.node.inner.shared.clock),
            rpc: self.rpc(
                |request| Ask::Cut { request },
                |answer| match answer {
                    Answer::Cut { response } => Some(response),
                    _ => None,
                },
            ),
        }
    }

    pub(crate) fn cut_participant(&self) -> CutParticipant {
        let (inner, options) = (&self.node.inner, &self.node.inner.storage.options);
        CutParticipant {
            node: self.node.id(),
            shards: Arc::clone(&inner.shared.shards),
            cuts: inner.cuts.clone(),
            exports_directory: inner.storage.replicas.groups.exports_directory().to_owned(),
            disk: Disk::new(options.data_dir.clone(), options.disk_reserve_bytes),
            read_rate: inner.backups.read_rate(),
            stop: inner.shared.tasks.stop.clone(),
        }
    }

    pub(crate) fn recovery_coordinator(&self) -> recovery::Coordinator {
        recovery::Coordinator {
            member: self.node.inner.cluster.member.borrow().clone(),
            meta: self.node.inner.cluster.meta.clone(),
            network: self.node.inner.shared.network.clone(),
            rpc: self.rpc(
                |request| Ask::Recover { request },
                |answer| match answer {
                    Answer::Recover { response } => Some(response),
                    _ => None,
                },
            ),
            backups: self.node.inner.backups.store().ok().map(|store| store.repository.clone()),
            caller: Box::new(self.node.clone()),
        }
    }

    pub(crate) fn survivor(&self) -> Survivor {
        Survivor {
            resolver: self.node.inner.transactions.resolver(),
            replicas: Arc::clone(&self.node.inner.storage.replicas),
            clock: Arc::clone(&self.node.inner.shared.clock),
            network: self.node.inner.shared.network.clone(),
        }
    }

    pub(crate) fn splitter(&self) -> Splitter {
        Splitter {
            replicas: Arc::clone(&self.node.inner.storage.replicas),
            meta: self.node.inner.cluster.meta.clone(),
            locks: Arc::clone(&self.node.inner.transactions.locks),
            prepare_on: self
                .rpc(|(shard, children)| Ask::PrepareSplit { shard, children }, |_| Some(())),
        }
    }

    pub(crate) fn collector(&self) -> Collector {
        Collector {
            members: self.node.members(),
            view: Arc::clone(&self.node.inner.shared.view),
            router: self.node.inner.requests.router.clone(),
            rpc: self.rpc(
                |request| Ask::Inspect { request },
                |answer| match answer {
                    Answer::Inspect { response } => Some(response),
                    _ => None,
                },
            ),
        }
    }

    pub(super) fn inspector(&self) -> Inspector {
        Inspector {
            shards: Arc::clone(&self.node.inner.shared.shards),
            view: Arc::clone(&self.node.inner.shared.view),
            clock: Arc::clone(&self.node.inner.shared.clock),
            turns: self.node.inner.inspections.clone(),
        }
    }

    pub(crate) fn index_builder(&self) -> Builder {
        Builder {
            node: self.node.id(),
            shards: Arc::clone(&self.node.inner.shared.shards),
            clock: Arc::clone(&self.node.inner.shared.clock),
            collector: self.collector(),
            monitor: Arc::clone(&self.node.inner.index_builds),
            shards_at_once: (self.node.inner.storage.options.threads / 4).max(2),
        }
    }

    /// Sends typed requests as control messages.
    fn rpc<Q: 'static, A: 'static>(
        &self,
        wrap: fn(Q) -> Ask,
        unwrap: fn(Answer) -> Option<A>,
    ) -> Rpc<Q, A> {
        let weak = WeakNode::new(&self.node.inner);
        Arc::new(move |to, request, timeout| {
            let (node, request) = (weak.upgrade().map(Node::of), wrap(request));
            Box::pin(async move {
                let node = node.ok_or_else(|| AskError::NotDone { reason: CLOSED.to_owned() })?;
                unwrap(node.cluster().ask_node(to, request, timeout).await?)
                    .ok_or_else(AskError::unexpected)
            })
        })
    }
}
