//! Checks a release against the schemas that earlier releases have stored in the cluster.
//!
//! Each node compares its release with the stored schemas before it runs a function. The comparison
//! yields suspects: changes under which stored data could be misread. A suspect becomes a
//! [`Conflict`] unless the cluster's data proves it harmless or an operator has accepted it. A
//! release without conflicts is merged into the stored schemas, which therefore also remember the
//! fields and methods that later releases remove.

mod compare;
mod description;
mod evidence;
mod fields;
mod keys;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use breccia_meta::{StoredIndex, StoredSchema};
use breccia_node::Node;
use breccia_types::RequestError;
use serde::{Deserialize, Serialize};

use crate::calls::Calls;
use crate::limits::SCHEMA_BYTES_MAX;
use crate::registry::Registry;
use crate::table::Catalog;
use compare::Suspect;
use description::Description;
use evidence::Evidence;

pub(crate) use evidence::RowKeys;

/// The tables and methods of a program's services, as far as they determine how stored data is
/// read. [`Services::release`](crate::Services::release) creates it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Release {
    services: BTreeMap<String, Description>,
}

/// A change in a release that would misread stored data or strand scheduled calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Conflict {
    /// The name by which an operator accepts the conflict, such as `accounts/2`.
    pub name: String,
    /// The full name of the service.
    pub service: String,
    /// What the release changes.
    pub problem: String,
    /// How to avoid the conflict.
    pub remedy: String,
    /// Whether an operator can accept the conflict.
    pub can_accept: bool,
}

/// The outcome of comparing a release with the stored schemas.
pub(crate) struct Review {
    services: Vec<Reviewed>,
}

/// The outcome for one service of the release or of an earlier one.
struct Reviewed {
    stored: StoredSchema,
    /// The stored description, without the tables that have been dropped.
    known: Description,
    /// The service in the release; empty if the release has no such service.
    new: Description,
    /// The suspects that the data does not clear.
    confirmed: Vec<Suspect>,
}

impl Calls {
    /// Returns the conflicts that would keep a release from starting in this cluster. Nothing is
    /// changed, and no permission is checked. The conflicts contain no stored keys.
    ///
    /// # Errors
    /// If the cluster is unavailable.
    pub async fn check_release(&self, release: &Release) -> Result<Vec<Conflict>, RequestError> {
        let mut conflicts = Review::new(self.node(), release, RowKeys::Hidden).await?.conflicts();
        conflicts.extend(release.taken_names(self.node()));
        Ok(conflicts)
    }

    /// Lets a release start despite the conflict with this name. The exception covers only this
    /// change, and ends when a release with the change has started. No permission is checked.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the release has no such conflict, or the conflict
    /// cannot be accepted; otherwise as [`Calls::check_release`].
    pub async fn accept_conflict(
        &self,
        release: &Release,
        name: &str,
    ) -> Result<Conflict, RequestError> {
        let invalid = |reason| RequestError::InvalidArgument { argument: "conflict", reason };
        loop {
            let review = Review::new(self.node(), release, RowKeys::Shown).await?;
            let found = review.services.iter().find_map(|service| {
                Some((service, service.confirmed.iter().find(|it| it.conflict.name == name)?))
            });
            let Some((service, suspect)) = found.filter(|(_, it)| it.conflict.can_accept) else {
                let all = [review.conflicts(), release.taken_names(self.node())].concat();
                return Err(invalid(cannot_accept(name, &all)));
            };
            let mut known = service.known.clone();
            known.accepted.insert(name.to_owned(), suspect.change.clone());
            if store(self.node(), &service.stored, &known, service.stored.indexes.clone()).await? {
                return Ok(suspect.conflict.clone());
            }
        }
    }
}

fn cannot_accept(name: &str, conflicts: &[Conflict]) -> String {
    if let Some(Conflict { remedy, .. }) = conflicts.iter().find(|it| it.name == name) {
        return format!("the conflict {name:?} cannot be accepted: {remedy}");
    }
    let names: Vec<_> = conflicts.iter().map(|conflict| conflict.name.as_str()).collect();
    match names.is_empty() {
        true => "this release has no conflicts".to_owned(),
        false => format!("this release has no conflict {name:?}, only {}", names.join(", ")),
    }
}

impl Release {
    pub(crate) fn new(registry: &Registry, catalog: &Catalog) -> Self {
        let services = registry.services.iter().map(|(name, service)| {
            let description = Description::new(service.as_ref(), registry.pool(name), catalog);
            ((*name).to_owned(), description)
        });
        Self { services: services.collect() }
    }

    /// The tables that exist with another owner or kind. A starting node finds these when it opens
    /// the tables.
    fn taken_names(&self, node: &Node) -> Vec<Conflict> {
        let mut conflicts = Vec::new();
        for table in node.catalog().known_tables() {
            let (name, kind) = (&table.name, table.options.kind.to_string());
            let owner =
                node.services().service_of(&table).unwrap_or_else(|| "no service".to_owned());
            for (service, description) in &self.services {
                let problem = match description.tables.get(name) {
                    Some(_) if owner != *service => {
                        format!("the table {name:?} already exists and belongs to {owner}")
                    }
                    Some(new) if new.kind != kind => {
                        format!("the table {name:?} changed from {kind} to {}", new.kind)
                    }
                    _ => continue,
                };
                conflicts.push(Conflict::over_name(service, name, problem));
            }
        }
        conflicts
    }
}

impl Review {
    /// Compares a release with the stored schemas, and with the data where that is necessary.
    pub(crate) async fn new(
        node: &Node,
        release: &Release,
        keys: RowKeys,
    ) -> Result<Self, RequestError> {
        let schemas = node.services().stored_schemas().await?;
        let live: BTreeSet<_> =
            node.catalog().known_tables().iter().map(|table| table.id).collect();
        let names: BTreeSet<_> = schemas.keys().chain(release.services.keys()).collect();
        let (mut evidence, mut services) = (Evidence::new(node, keys), Vec::new());
        for name in names {
            let stored = schemas.get(name).map_or_else(
                || StoredSchema { service: name.clone(), ..StoredSchema::default() },
                |stored| stored.as_ref().clone(),
            );
            let mut known = Description::decode(&stored)?;
            known.tables.retain(|_, table| table.id.is_some_and(|id| live.contains(&id)));
            let new = release.services.get(name).cloned().unwrap_or_default();
            let mut confirmed = Vec::new();
            for suspect in compare::suspects(name, &known, &new) {
                match suspect.is_accepted_in(&known) {
                    true => confirmed.push(suspect),
                    false => confirmed.extend(evidence.confirm(suspect).await?),
                }
            }
            services.push(Reviewed { stored, known, new, confirmed });
        }
        Ok(Self { services })
    }

    /// The conflicts that no operator has accepted.
    fn conflicts(&self) -> Vec<Conflict> {
        let open = self.services.iter().flat_map(|service| {
            service.confirmed.iter().filter(|suspect| !suspect.is_accepted_in(&service.known))
        });
        open.map(|suspect| suspect.conflict.clone()).collect()
    }

    /// Rejects a release that has conflicts.
    pub(crate) fn check(&self) -> Result<(), RequestError> {
        let conflicts: Vec<_> = self.conflicts().iter().map(ToString::to_string).collect();
        if conflicts.is_empty() {
            return Ok(());
        }
        let reason = format!(
            "this release conflicts with the data in the cluster, and has run no function.\n{}\n\
             The commands need a running node; if there is none, start the previous release first.",
            conflicts.join("\n")
        );
        Err(RequestError::InvalidArgument { argument: "release", reason })
    }

    /// Whether an earlier release has recorded the types of a table.
    pub(crate) fn knows_table(&self, name: &str) -> bool {
        self.services.iter().any(|service| service.known.tables.contains_key(name))
    }

    /// Merges the release, whose tables are open, into the stored schemas. Returns `false` if
    /// another node has changed them since the review.
    pub(crate) async fn record(self, node: &Node, catalog: &Catalog) -> Result<bool, RequestError> {
        for Reviewed { stored, mut known, mut new, confirmed } in self.services {
            for (name, table) in &mut new.tables {
                table.id = catalog.table(name).and_then(|it| Some(it.table().ok()?.id));
            }
            compare::merge(&mut known, &new, &confirmed);
            let mut indexes = stored.indexes.clone();
            let is_live = |index: &StoredIndex| {
                known.tables.get(&index.name).is_some_and(|table| table.id == Some(index.id))
            };
            indexes.retain(|index| is_live(index) && !new.tables.contains_key(&index.name));
            let own = catalog.indexes().filter(|index| index.service == stored.service);
            indexes.extend(own.filter_map(|index| index.to_stored()));
            indexes.sort_by_key(|index| index.id);
            if !store(node, &stored, &known, indexes).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Stores the revision that follows `stored`, if it differs. Returns `false` if another node was
/// first.
async fn store(
    node: &Node,
    stored: &StoredSchema,
    description: &Description,
    indexes: Vec<StoredIndex>,
) -> Result<bool, RequestError> {
    let (service, description) = (stored.service.clone(), description.encode()?);
    if description == stored.description && indexes == stored.indexes {
        return Ok(true);
    }
    if description.len() > SCHEMA_BYTES_MAX {
        let reason = format!(
            "the schema of {service} has {} bytes; at most {SCHEMA_BYTES_MAX} are allowed: split \
             the service",
            description.len()
        );
        return Err(RequestError::InvalidArgument { argument: "release", reason });
    }
    let revision = stored.revision.saturating_add(1);
    node.services().record_schema(StoredSchema { service, revision, indexes, description }).await
}

impl Conflict {
    /// A conflict over the name of a table, which no operator can accept.
    fn over_name(service: &str, table: &str, problem: String) -> Self {
        let remedy = "give the table another name".to_owned();
        let (name, service) = (format!("{table}/name"), service.to_owned());
        Self { name, service, problem, remedy, can_accept: false }
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, problem, remedy, .. } = self;
        write!(f, "{name}: {problem}\n  remedy: {remedy}")?;
        if self.can_accept {
            write!(f, "\n  to start anyway, run with this release: breccia service accept {name}")?;
        }
        Ok(())
    }
}
