//! Coordinates a recovery: surveys the nodes, and carries out one step after another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_backup::Repository;
use breccia_meta::rules::RulesChange;
use breccia_meta::{MetaWrite, PlacementOf};
use breccia_ring::Placement;
use breccia_transport::{TcpTransport, TransportError};
use breccia_types::{Member, NodeId, RequestError, ShardId, Table};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use super::backups::{newest_backup, protect_backups};
use super::decision::{ClusterSurvey, Step, Verdict};
use super::protocol::{NodeSurvey, RecoveryRequest, RecoveryResponse};
use super::transactions::lost_parts;
use super::{RecoverOptions, RecoveredShard, Recovery};
use crate::base::context::{self, RequestContext};
use crate::base::meta::MetaLog;
use crate::base::view::is_called;
use crate::rpc::{AskError, Rpc};

/// How long a node may take to respond to a survey.
const SURVEY_WITHIN: Duration = Duration::from_secs(5);
/// How long one step may take.
const STEP_WITHIN: Duration = Duration::from_secs(20);
/// The pause before the next survey, if a step failed or a shard must be waited for.
const PAUSE: Duration = Duration::from_millis(200);
/// How long before the request's deadline a recovery stops waiting, so that it can say why.
const DEADLINE_MARGIN: Duration = Duration::from_secs(2);

/// Every node that some survivor knows of, with the result of surveying it.
#[derive(Default)]
struct Census {
    members: BTreeMap<NodeId, Member>,
    responses: BTreeMap<NodeId, Result<NodeSurvey, AskError>>,
}

/// Coordinates one recovery.
pub(crate) struct Coordinator {
    /// This node.
    pub(crate) member: Member,
    pub(crate) meta: MetaLog,
    pub(crate) network: Option<TcpTransport>,
    pub(crate) rpc: Rpc<RecoveryRequest, RecoveryResponse>,
    /// The store of backups, if this node has backup settings.
    pub(crate) backups: Option<Repository>,
    pub(crate) caller: Box<dyn Caller>,
}

/// What a recovery does in the name of the user who has requested it.
pub(crate) trait Caller: Send + Sync {
    /// Adds an action to the audit log.
    fn audit(&self, action: String) -> BoxFuture<'_, ()>;
    /// Removes a table from the catalog.
    fn begin_drop<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<(), RequestError>>;
    /// Deletes the rows of a table from every shard.
    fn remove_rows<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<(), RequestError>>;
    /// Installs the table rules of the catalog in every shard.
    fn install_rules(&self) -> BoxFuture<'_, Result<(), RequestError>>;
}

impl Coordinator {
    /// Plans a recovery and, if the options confirm it, carries it out.
    pub(crate) async fn recover(&self, options: RecoverOptions) -> Result<Recovery, RequestError> {
        let census = self.take_census().await;
        let named = census.resolve(&options.lost)?;
        // A ban is permanent, so an interrupted recovery is finished as well.
        let banned = census.responses.values().flatten().flat_map(|survey| &survey.bans);
        let lost = named.iter().chain(banned).copied().collect();
        let survey = census.survey(&lost)?;
        let mut recovery = Recovery {
            lost: named.iter().map(|node| census.member(*node)).collect(),
            shards: survey.shards().filter_map(|shard| census.describe(&survey, shard)).collect(),
            backup: None,
            backup_failure: None,
            aborted_transactions: Vec::new(),
        };
        check_plan(&recovery, &survey, &options)?;
        let owed = survey.survivors.values().flat_map(|node| &node.owed_parts);
        recovery.aborted_transactions = lost_parts(owed, &survey.placement, &recovery.shards);
        if survey.has_damaged_meta(self.member.node) {
            let reason = "this node's replica is damaged; run the recovery on another node";
            let reason = reason.to_owned();
            return Err(RequestError::ShardUnavailable { shard: ShardId::META, reason });
        }
        let cluster = self.meta.cluster.known_state()?.id;
        if let Some(store) = &self.backups {
            match newest_backup(store, cluster, &recovery.shards).await {
                Ok(backup) => recovery.backup = backup,
                Err(reason) => recovery.backup_failure = Some(reason),
            }
        }
        if options.is_confirmed {
            let names: Vec<_> = named.iter().map(NodeId::to_string).collect();
            let empty = if options.allows_empty { ", allowing empty shards" } else { "" };
            self.caller
                .audit(format!("recover from the loss of {}{empty}", names.join(", ")))
                .await;
            recovery.shards = self.carry_out(&survey, options.allows_empty).await?;
            if let Some(store) = &self.backups {
                let bans = self.meta.cluster.bans();
                let reported = recovery.backup.as_ref().map(|backup| backup.number);
                recovery.backup_failure =
                    protect_backups(store, cluster, bans, reported).await.err();
            }
            let survivors = survey.survivors.keys().copied().collect();
            recovery.aborted_transactions.extend(self.resolve_transactions(survivors).await?);
        }
        Ok(recovery)
    }

    /// Takes steps until every shard has a leader. Returns the shards that needed recovery.
    async fn carry_out(
        &self,
        first: &ClusterSurvey,
        allows_empty: bool,
    ) -> Result<Vec<RecoveredShard>, RequestError> {
        let deadline = context::deadline() - DEADLINE_MARGIN;
        let (mut recovered, mut surveyed_at) = (BTreeMap::new(), Instant::now());
        // A new ban prepares the catalog for lost rows. A repeated recovery must do so itself.
        let mut must_prepare = first.is_repeated();
        loop {
            let census = self.take_census().await;
            let survey = match census.survey(&first.lost) {
                // A node may be restarting, or may have joined since the meta shard has a leader.
                Err(_) if Instant::now() < deadline.min(surveyed_at + STEP_WITHIN) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                survey => survey?,
            };
            surveyed_at = Instant::now();
            let step = survey.next_step(allows_empty);
            if let Step::Force(forces) = &step {
                let shards = forces.iter().filter_map(|it| census.describe(&survey, it.shard));
                recovered.extend(shards.map(|it| ((it.shard != ShardId::META, it.shard), it)));
            }
            let within = RequestContext::current().with_deadline(Instant::now() + STEP_WITHIN);
            let taking = async {
                if must_prepare && step.resumes_data_shards() {
                    self.prepare_for_lost_rows().await?;
                    must_prepare = false;
                }
                self.take_step(&step, &census, &survey).await
            };
            let obstacle = match within.scope(taking).await {
                Ok(()) if step == Step::Done => return Ok(recovered.into_values().collect()),
                Ok(()) => unfinished(ShardId::META, "the recovery has run out of time"),
                Err(error @ RequestError::InvalidArgument { .. }) => return Err(error),
                Err(error) => error,
            };
            if Instant::now() >= deadline {
                return Err(obstacle);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn take_step(
        &self,
        step: &Step,
        census: &Census,
        survey: &ClusterSurvey,
    ) -> Result<(), RequestError> {
        match step {
            Step::Ban(nodes) => {
                let ban = RecoveryRequest::Ban { nodes: survey.lost.iter().copied().collect() };
                self.ask_survivors(nodes.iter().map(|node| (*node, ban.clone())).collect()).await?;
            }
            Step::Force(forces) => {
                let forces = forces.iter().map(|it| (it.node, RecoveryRequest::Force(it.clone())));
                self.ask_survivors(forces.collect()).await?;
            }
            Step::Record => self.record_ban(census, survey).await?,
            Step::Restart(shard, node) => {
                let next = survey.placement.after_restart_on(*shard, *node);
                let write = MetaWrite::Place {
                    of: PlacementOf::Shards,
                    from_epoch: survey.placement.epoch().get(),
                    placement: next.map_err(RequestError::internal)?.encode(),
                };
                // If the placement has changed in the meantime, the next survey shows it.
                self.meta.change(&write).await?;
            }
            Step::NoCopy(shard) => return Err(no_copy(*shard)),
            Step::Wait(shard) => return Err(unfinished(*shard, "it has no leader yet")),
            Step::Done => self.reconcile_tables(survey.survivors.keys().copied().collect()).await?,
        }
        Ok(())
    }

    /// Restarts the feeds, and has the unique constraints verified again. The verification cannot
    /// end before the shards that lose rows have leaders.
    async fn prepare_for_lost_rows(&self) -> Result<(), RequestError> {
        self.meta.change(&MetaWrite::Rules { change: RulesChange::Recover }).await.map(drop)
    }

    /// Records the ban in the meta shard.
    async fn record_ban(
        &self,
        census: &Census,
        survey: &ClusterSurvey,
    ) -> Result<(), RequestError> {
        self.meta.refresh().await?;
        // The end of the log may have added members, which must be surveyed first.
        let state = self.meta.cluster.state();
        let state = state.filter(|it| it.members.keys().all(|id| census.members.contains_key(id)));
        let state = state.ok_or_else(|| unfinished(ShardId::META, "its members are changing"))?;
        // A node that had only just rejoined may not find its own replica in the placement.
        let placement = &state.meta_placement;
        if let Some((node, replica)) = survey.meta_leader()
            && let Some(next) = placement.after_adopting(ShardId::new(0), node, replica)
        {
            let (from_epoch, placement) = (placement.epoch().get(), next.encode());
            let write = MetaWrite::Place { of: PlacementOf::Meta, from_epoch, placement };
            return self.meta.change(&write).await.map(drop);
        }
        let members = survey.lost.iter().map(|node| census.member(*node)).collect();
        self.meta.change(&MetaWrite::Ban { members }).await.map(drop)
    }

    /// Surveys this node and its peers, and then every member that a surveyed node knows of. A peer
    /// that is missing from this node's members may have joined while this node was down.
    async fn take_census(&self) -> Census {
        let peers = self.network.as_ref().map(|network| network.peers());
        let known = peers.iter().flat_map(|peers| peers.all()).map(|(node, _)| node);
        let mut unasked: BTreeSet<_> = known.chain([self.member.node]).collect();
        let mut census = Census::default();
        census
            .members
            .extend(self.meta.cluster.state().into_iter().flat_map(|it| it.members.clone()));
        census.members.insert(self.member.node, self.member.clone());
        while !unasked.is_empty() {
            let asking = unasked.iter().map(|node| self.survey_node(*node));
            for (node, response) in unasked.iter().zip(join_all(asking).await) {
                for member in response.iter().flat_map(|survey| &survey.members) {
                    census.members.entry(member.node).or_insert_with(|| member.clone());
                }
                census.responses.insert(*node, response);
            }
            let is_unasked = |member: &&Member| !census.responses.contains_key(&member.node);
            let members: Vec<_> = census.members.values().filter(is_unasked).collect();
            if let Some(peers) = &peers {
                let unknown = members.iter().filter(|member| peers.address(member.node).is_none());
                let unknown = unknown.filter(|it| !self.meta.cluster.is_banned(it.node));
                unknown.for_each(|member| peers.set(member.node, &member.peer));
            }
            unasked = members.iter().map(|member| member.node).collect();
        }
        // A peer that no node lists as a member, not even itself, has left or has not joined yet.
        census.responses.retain(|node, _| census.members.contains_key(node));
        // A new node has no data, and cannot finish joining before the recovery has recorded its ban.
        let placement = self.meta.cluster.placement();
        census.responses.retain(|node, response| {
            !matches!(response, Err(AskError::Transport(TransportError::NotAMember { .. })))
                || placement.held_by(*node).next().is_some()
        });
        census
    }

    async fn survey_node(&self, node: NodeId) -> Result<NodeSurvey, AskError> {
        if self.meta.cluster.is_banned(node) {
            let reason = "it is banned".to_owned();
            return Err(TransportError::Unreachable { node, reason }.into());
        }
        match (self.rpc)(node, RecoveryRequest::Survey, SURVEY_WITHIN).await? {
            RecoveryResponse::Survey(survey) => Ok(survey),
            _ => Err(AskError::unexpected()),
        }
    }

    /// Sends requests concurrently, and returns the responses or the first error.
    pub(super) async fn ask_survivors(
        &self,
        requests: Vec<(NodeId, RecoveryRequest)>,
    ) -> Result<Vec<RecoveryResponse>, RequestError> {
        let asking = requests.into_iter().map(|(node, request)| async move {
            let response = (self.rpc)(node, request, STEP_WITHIN).await;
            response.map_err(|error| unfinished(ShardId::META, &format!("node {node}: {error}")))
        });
        join_all(asking).await.into_iter().collect()
    }
}

impl Census {
    /// Finds the lost nodes by their names. A new node may have the address of a lost one, so a
    /// name stands for the nodes of that name that do not respond.
    fn resolve(&self, names: &[String]) -> Result<BTreeSet<NodeId>, RequestError> {
        let mut lost = BTreeSet::new();
        for name in names {
            let mut named = self.members.values().filter(|it| is_called(it, name)).peekable();
            if named.peek().is_none() {
                return Err(RequestError::rejected(format!(
                    "{name:?} is not a node of this cluster; `breccia nodes` lists them"
                )));
            }
            let silent: Vec<_> = named.map(|it| it.node).filter(|it| self.is_silent(*it)).collect();
            if silent.is_empty() {
                return Err(RequestError::rejected(format!(
                    "{name} responds, so it is not lost; leave it out, or stop it for good first"
                )));
            }
            lost.extend(silent);
        }
        if lost.is_empty() {
            return Err(RequestError::rejected("name at least one lost node".to_owned()));
        }
        Ok(lost)
    }

    /// The end of the meta shard's log may have removed a lost node, whose id is then all that is
    /// known of it.
    fn member(&self, node: NodeId) -> Member {
        self.members.get(&node).cloned().unwrap_or_else(|| Member { node, ..Member::default() })
    }

    fn is_silent(&self, node: NodeId) -> bool {
        matches!(self.responses.get(&node), Some(Err(AskError::Transport(_))))
    }

    /// Returns the reports of the survivors, provided that all nodes but the lost ones have sent one.
    fn survey(&self, lost: &BTreeSet<NodeId>) -> Result<ClusterSurvey, RequestError> {
        let mut survivors = BTreeMap::new();
        for (node, response) in self.responses.iter().filter(|(node, _)| !lost.contains(node)) {
            let name = self.members.get(node).map_or("", |member| &member.peer);
            let survey = response.clone().map_err(|error| {
                RequestError::rejected(match error {
                    AskError::Transport(error) => format!(
                        "{name} does not respond ({error}); start it, or add it to the lost nodes"
                    ),
                    reason => format!(
                        "{name} cannot take part in a recovery; wait until it has started \
                         ({:.120})",
                        reason.to_string()
                    ),
                })
            })?;
            survivors.insert(*node, survey);
        }
        let newest = survivors.values().max_by_key(|survey| survey.applied);
        let newest =
            newest.ok_or_else(|| RequestError::rejected("no node would be left".to_owned()))?;
        let placement = Placement::decode(newest.placement.clone().into());
        let placement = placement.map_err(RequestError::internal)?;
        Ok(ClusterSurvey { lost: lost.clone(), survivors, placement })
    }

    /// Describes how a shard continues; `None` if it has a majority.
    fn describe(&self, survey: &ClusterSurvey, shard: ShardId) -> Option<RecoveredShard> {
        let verdict = match (survey.verdict(shard), survey.placement.split_into(shard)) {
            // A survivor derives this shard once its replica of the parent has reached the seal.
            (no_copy @ Verdict::NoCopy { .. }, Some(split)) => match survey.verdict(split.parent) {
                continues @ Verdict::Continues { .. } => continues,
                _ => no_copy,
            },
            (verdict, _) => verdict,
        };
        let (source, complete_until) = match verdict {
            Verdict::HasMajority => return None,
            Verdict::Continues { force, complete_until } => {
                (self.members.get(&force.node).cloned(), complete_until)
            }
            Verdict::NoCopy { .. } => (None, None),
        };
        Some(RecoveredShard { shard, source, complete_until })
    }
}

/// Rejects a recovery that is unnecessary or cannot succeed, before it changes anything.
fn check_plan(
    plan: &Recovery,
    survey: &ClusterSurvey,
    options: &RecoverOptions,
) -> Result<(), RequestError> {
    let is_banned = |node| survey.survivors.values().any(|survey| survey.bans.contains(node));
    if plan.shards.is_empty() && !survey.is_interrupted() && !survey.lost.iter().all(is_banned) {
        return Err(RequestError::rejected(
            "every shard still has a majority, so no recovery is needed; remove a failed node with \
             `breccia drain`"
                .to_owned(),
        ));
    }
    let is_fatal =
        |shard| shard == ShardId::META || (options.is_confirmed && !options.allows_empty);
    let mut without_copy = plan.shards.iter().filter(|it| it.source.is_none()).map(|it| it.shard);
    without_copy.find(|shard| is_fatal(*shard)).map_or(Ok(()), |shard| Err(no_copy(shard)))
}

fn no_copy(shard: ShardId) -> RequestError {
    RequestError::rejected(if shard == ShardId::META {
        "no other node has an intact copy of the meta shard, so the cluster cannot be recovered"
            .to_owned()
    } else {
        format!(
            "no other node has an intact copy of {shard}; start a node that has one, or add --empty \
             to continue without the rows of such shards"
        )
    })
}

fn unfinished(shard: ShardId, cause: &str) -> RequestError {
    let reason = format!("{cause}; run `breccia recover` again to finish the recovery");
    RequestError::ShardUnavailable { shard, reason }
}
