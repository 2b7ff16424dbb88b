//! The description of a service, both in a release and in the cluster's stored schema.
//!
//! The stored form is JSON with a `format` member. Members may be added within a format.

use std::collections::BTreeMap;

use breccia_meta::StoredSchema;
use breccia_types::{RequestError, TableId};
use prost_reflect::DescriptorPool;
use serde::{Deserialize, Serialize};

use super::fields::Fields;
use super::keys::{KeyType, Partitioning};
use crate::registry::AnyService;
use crate::table::{Catalog, Declared};

const FORMAT: u32 = 1;

/// The tables and methods of one service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Description {
    pub(super) tables: BTreeMap<String, TableType>,
    /// The methods whose calls can be stored.
    pub(super) methods: BTreeMap<String, MethodType>,
    /// In a release: how each method that accesses rows finds its partition.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) partitioning: BTreeMap<String, Partitioning>,
    /// In a release: the current name for each former name of a method.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) successors: BTreeMap<String, String>,
    /// In a stored schema: the change that an operator has accepted, by the name of its conflict.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) accepted: BTreeMap<String, String>,
}

/// The types of a table's keys and values.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TableType {
    /// In a stored schema: the table that has these types. A later table may have the same name.
    pub(super) id: Option<TableId>,
    pub(super) kind: String,
    /// `None` if the program implements its own key type.
    pub(super) key: Option<KeyType>,
    pub(super) fields: Fields,
    /// If the table is an index, the name of the table that it covers.
    pub(super) index_of: Option<String>,
    /// In a stored schema: the methods whose partition keys fit the table, if its keys can start
    /// with a bucket.
    pub(super) partitioning: BTreeMap<String, Partitioning>,
}

/// The type of a method whose calls can be stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct MethodType {
    pub(super) is_effect: bool,
    pub(super) request: Fields,
    /// In a stored schema: whether the release that started last has no such method.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_removed: bool,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: u32,
    #[serde(flatten)]
    content: T,
}

impl Description {
    /// Describes a service of this program. Without `pool`, only the fields of protobuf's
    /// well-known types are known.
    pub(super) fn new(
        service: &dyn AnyService,
        pool: Option<&DescriptorPool>,
        catalog: &Catalog,
    ) -> Self {
        let own = catalog.tables().filter(|table| table.service == service.name());
        let tables = own.map(|table| (table.name.clone(), TableType::new(table, pool))).collect();
        let mut description = Self { tables, ..Self::default() };
        let declared = pool.and_then(|pool| pool.get_service_by_name(service.name()));
        for name in service.methods() {
            let shape = service.shape(name).unwrap_or_default();
            let traits = service.traits(name).unwrap_or_default();
            if shape.writes || traits.is_effect {
                let mut methods = declared.iter().flat_map(|service| service.methods());
                let input = methods.find(|method| method.name() == name).map(|it| it.input());
                let request = input.as_ref().map(Fields::of).unwrap_or_default();
                let method = MethodType { is_effect: traits.is_effect, request, is_removed: false };
                description.methods.insert(name.to_owned(), method);
            }
            if let Some(keyed) = traits.keyed.filter(|_| shape.writes || shape.reads) {
                description.partitioning.insert(name.to_owned(), Partitioning::new(keyed));
            }
        }
        for old in service.former_names() {
            let successor = service.successor(old).map(|new| (old.to_owned(), new.to_owned()));
            description.successors.extend(successor);
        }
        description
    }

    /// The name under which a release knows a method of an earlier release.
    pub(super) fn current_name<'n>(&'n self, method: &'n str) -> &'n str {
        self.successors.get(method).map_or(method, String::as_str)
    }

    pub(super) fn encode(&self) -> Result<String, RequestError> {
        let stored = Versioned { format: FORMAT, content: self };
        serde_json::to_string(&stored).map_err(RequestError::internal)
    }

    /// Reads the description of a stored schema, which is empty before its first revision.
    pub(super) fn decode(stored: &StoredSchema) -> Result<Self, RequestError> {
        if stored.revision == 0 {
            return Ok(Self::default());
        }
        let problem = match serde_json::from_str::<Versioned<Self>>(&stored.description) {
            Ok(Versioned { format: FORMAT, content }) => return Ok(content),
            Ok(Versioned { format, .. }) => format!("it has format {format}"),
            Err(error) => error.to_string(),
        };
        let reason = format!(
            "cannot read the stored schema of {} ({problem}): build the release with a newer \
             version of Breccia",
            stored.service
        );
        Err(RequestError::InvalidArgument { argument: "release", reason })
    }
}

impl TableType {
    fn new(table: &Declared, pool: Option<&DescriptorPool>) -> Self {
        Self {
            kind: table.options.lock().kind.to_string(),
            key: table.schema.key_types().map(KeyType::new),
            fields: table.schema.describe(pool).message().map(Fields::of).unwrap_or_default(),
            index_of: table.indexed_table().map(str::to_owned),
            ..Self::default()
        }
    }
}
