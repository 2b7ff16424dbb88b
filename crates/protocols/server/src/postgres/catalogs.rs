//! Builds the catalogs of a node's connections, and shares them among users who see the same tables.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use breccia_node::Node;
use breccia_postgres_dialect::{Catalog, Unlisted, UserTable};
use breccia_schema::Object;
use breccia_sql::postgres::{unlisted, user_table};
use parking_lot::Mutex;

use super::sizes::Sizes;

/// The catalogs of one node.
pub(crate) struct Catalogs {
    /// A handle with full access.
    pub(super) node: Node,
    pub(super) sizes: Sizes,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// The revision of the cluster state that `complete` is at least as new as.
    revision: Option<u64>,
    complete: Arc<Catalog>,
    /// The subsets of `complete` that connections use, by the ids of their tables.
    subsets: HashMap<Vec<u32>, Weak<Catalog>>,
}

impl Catalogs {
    pub(crate) fn new(node: Node) -> Self {
        Self { node, sizes: Sizes::default(), cache: Mutex::default() }
    }

    /// Returns the tables that the user of a handle may see.
    pub(super) fn visible_to(&self, caller: &Node) -> Arc<Catalog> {
        let mut cache = self.cache.lock();
        let revision = Some(self.node.catalog().state_revision());
        if cache.revision != revision {
            let tables = self.node.catalog().known_tables();
            let tables = tables.iter().map(|table| user_table(&self.node, table)).collect();
            cache.update(tables, unlisted(&self.node));
            cache.revision = revision;
        }
        if caller.identity().user().is_none() {
            return Arc::clone(&cache.complete);
        }
        let user = caller.access().signed_in();
        cache.subset(|name| user.as_ref().is_some_and(|user| user.sees(name)))
    }
}

impl Cache {
    /// Keeps the catalogs if nothing has changed, because a new catalog makes every connection
    /// analyze its prepared statements again.
    fn update(&mut self, mut tables: Vec<UserTable>, unlisted: Unlisted) {
        tables.sort_unstable_by_key(|table| table.id);
        let reuse = |table: UserTable| match self.complete.table(&table.name) {
            Some(known) if **known == table => Arc::clone(known),
            _ => Arc::new(table),
        };
        let tables: Vec<_> = tables.into_iter().map(reuse).collect();
        if tables != self.complete.tables() || unlisted != *self.complete.unlisted() {
            self.complete = Arc::new(Catalog::new(tables).with_unlisted(unlisted));
            self.subsets.clear();
        }
    }

    fn subset(&mut self, sees: impl Fn(&str) -> bool) -> Arc<Catalog> {
        let all = self.complete.tables();
        let is_public = |table: &UserTable| {
            table.schema.as_ref().and_then(|it| it.object.as_ref()).is_some_and(Object::is_public)
        };
        let tables: Vec<_> =
            all.iter().filter(|it| sees(&it.name) || is_public(it)).cloned().collect();
        let mut unlisted = self.complete.unlisted().clone();
        unlisted.previous_copies.retain(|copy| sees(&copy.name));
        if tables.len() == all.len() && unlisted == *self.complete.unlisted() {
            return Arc::clone(&self.complete);
        }
        let ids: Vec<_> = tables.iter().chain(&unlisted.previous_copies).map(|it| it.id).collect();
        if let Some(catalog) = self.subsets.get(&ids).and_then(Weak::upgrade) {
            return catalog;
        }
        let catalog = Catalog::new(tables).with_unlisted(unlisted);
        let catalog = Arc::new(catalog.with_complete(Arc::clone(&self.complete)));
        self.subsets.retain(|_, subset| subset.strong_count() > 0);
        self.subsets.insert(ids, Arc::downgrade(&catalog));
        catalog
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(id: u32, name: &str) -> UserTable {
        UserTable { id, name: name.to_owned(), ..UserTable::default() }
    }

    #[test]
    fn a_catalog_has_only_visible_tables_and_is_shared_until_a_table_changes() {
        let mut cache = Cache::default();
        cache.update(vec![table(2, "orders"), table(1, "salaries")], Unlisted::default());
        let first = cache.subset(|name| name == "orders");
        assert_eq!(first.tables(), [Arc::new(table(2, "orders"))]);
        assert!(cache.subset(|name| name == "salaries").table("orders").is_none());

        cache.update(vec![table(2, "orders"), table(1, "salaries")], Unlisted::default());
        assert!(Arc::ptr_eq(&first, &cache.subset(|name| name != "salaries")));

        let changed = UserTable { is_versioned: true, ..table(2, "orders") };
        cache.update(vec![changed.clone(), table(1, "salaries")], Unlisted::default());
        assert_eq!(cache.subset(|name| name == "orders").tables(), [Arc::new(changed)]);
    }

    #[test]
    fn previous_copies_follow_the_permissions_and_changes_to_them_or_to_functions_end_a_catalog() {
        let mut cache = Cache::default();
        let mut catalog_with = |copy, aggregates: &[&str]| {
            let copies = [table(3, "salaries:previous"), table(copy, "orders:previous")];
            let aggregates = aggregates.iter().map(ToString::to_string).collect();
            let unlisted = Unlisted { previous_copies: copies.map(Arc::new).into(), aggregates };
            cache.update(vec![table(2, "orders")], unlisted);
            cache.subset(|name| name.starts_with("orders"))
        };
        let first = catalog_with(4, &[]);
        assert_eq!(first.unlisted().previous_copies, [Arc::new(table(4, "orders:previous"))]);
        assert!(Arc::ptr_eq(&first, &catalog_with(4, &[])));
        assert_eq!(catalog_with(4, &["total"]).unlisted().aggregates, ["total"]);
        let copies = catalog_with(5, &["total"]).unlisted().previous_copies.clone();
        assert_eq!(copies, [Arc::new(table(5, "orders:previous"))]);
    }
}
