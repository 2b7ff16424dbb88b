//! A service as web clients see it: its OpenAPI document, server-sent events and CORS.

mod cors;
mod document;
mod events;

use std::sync::Arc;

use breccia_node::{Node, NodeConfig};
use breccia_server::Extensions;
use breccia_server::http::Config;
use breccia_toolkit::{
    AnyService, Combine, Partition, Plain, Service, Services, Status, Tables, Transaction,
};
use breccia_types::{AccessMode, Grant, Right};

use crate::support::Running;

const LISTED: (&str, &str) = ("origin", "https://app.example");
const PUT: &str = "/notes.v1.Notes/Put";

type Notes = Plain<String, Vec<u8>>;

/// The messages `Note` and `Stored` of `notes.proto`. Nested messages stay encoded.
#[derive(Clone, PartialEq, prost::Message)]
struct Note {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", optional, tag = "2")]
    content: Option<Vec<u8>>,
    #[prost(bool, tag = "3")]
    is_pinned: bool,
    #[prost(int64, repeated, tag = "4")]
    numbers: Vec<i64>,
    #[prost(int32, tag = "5")]
    color: i32,
    #[prost(bytes = "vec", optional, tag = "6")]
    due: Option<Vec<u8>>,
    #[prost(string, tag = "7")]
    access_token: String,
}

impl Combine for Note {
    fn combine(self, _: Self) -> Self {
        Self::default()
    }
}

fn put(notes: &Notes, tx: &mut Transaction<'_>, note: Note) -> Result<Note, Status> {
    notes.put(tx, &note.name, &note.content.clone().unwrap_or_default());
    Ok(note)
}

/// Starts a node that has the service, and lists one origin.
async fn start() -> Running {
    let mut compiler = protox::Compiler::new(["tests/suite/web"]).expect("a directory");
    compiler.include_imports(true).include_source_info(true);
    compiler.open_file("notes.proto").expect("compiles");
    let key = |note: &Note| Partition::of::<String>("name", &note.name);
    let open = |tables: &mut Tables| -> Notes { tables.plain("notes") };
    let service =
        Service::new("notes.v1.Notes", compiler.encode_file_descriptor_set().leak(), open)
            .write("Purge", key, put)
            .internal("Purge")
            .write("Put", key, put)
            .write_each("Load", key, put)
            .read("Get", key, |notes, view, note: Note| {
                let content = notes.get(view, &note.name)?;
                let content = content.ok_or_else(|| Status::not_found("no such\n\nnote"))?;
                Ok(Note { content: Some(content), ..note })
            })
            .watch("Watch", "Get")
            .read("Echo", key, |_, _, note: Note| Ok(note))
            .watch("WatchEcho", "Echo");
    let extensions = Extensions::default()
        .with_services(Services::new([Arc::new(service) as Arc<dyn AnyService>]))
        .with_cors_origins(vec![LISTED.1.parse().expect("an origin")]);
    let mut config = NodeConfig::in_memory();
    extensions.extend(&mut config);
    let node = Node::open(config).await.expect("a node");
    extensions.open(&node).await.expect("opens the service");
    Running::serve(node, |config| Config { extensions, ..config }).await
}

/// Requires users to sign in, and returns the token of `anna`, who may read.
async fn secure(node: &Node) -> String {
    let mut token = String::new();
    for (user, right) in [("root", Right::Admin), ("anna", Right::Read)] {
        node.access().create_user(user).await.expect("created");
        node.access().set_grant(user, Grant::everywhere(right), true).await.expect("granted");
        token = node.access().create_token(user, None).await.expect("a token").secret;
    }
    node.access().set_access_mode(AccessMode::Required).await.expect("secured");
    token
}
