//! A node and translated queries for the unit tests.

use std::sync::Arc;
use std::time::Duration;

use breccia_functions::Modules;
use breccia_node::{Node, NodeConfig};
use breccia_postgres_dialect::catalog::SettingEntry;
use breccia_postgres_dialect::{
    Catalog, QuerySyntax, Scope, Session, Translation, analyze, translate,
};
use breccia_postgres_values::{Context, Error, Result};

use crate::postgres::user_table;

pub(crate) async fn node(modules: &Arc<Modules>) -> Node {
    let mut config = NodeConfig::in_memory();
    config.reduce.reductions = crate::with_stages(Default::default(), Arc::clone(modules));
    Node::open(config).await.expect("opens")
}

/// Translates a query over the tables that the node knows.
pub(crate) fn translated(node: &Node, query: &str) -> Translation {
    let tables = node.catalog().known_tables();
    let catalog = Catalog::new(tables.iter().map(|it| Arc::new(user_table(node, it))).collect());
    let scope = Scope { catalog: &catalog, session: &Client, context: &Context::default() };
    let analyzed = analyze(&QuerySyntax::parse(query).expect(query), &[], &scope).expect(query);
    translate(&analyzed, &[], &scope).expect(query)
}

pub(crate) struct Client;

impl Session for Client {
    fn user(&self) -> &str {
        "test"
    }

    fn database(&self) -> &str {
        "breccia"
    }

    fn process_id(&self) -> i32 {
        1
    }

    fn setting(&self, _: &str) -> Option<String> {
        None
    }

    fn set_setting(&self, name: &str, _: Option<&str>, _: bool) -> Result<()> {
        Err(Error::unsupported(name))
    }

    fn settings(&self) -> Vec<SettingEntry> {
        Vec::new()
    }

    fn sleep(&self, _: Duration) -> Result<()> {
        Ok(())
    }
}
