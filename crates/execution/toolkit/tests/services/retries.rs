//! Retries of calls that an earlier release has remembered.

use breccia_toolkit::{CallError, Caller, Calls, Partition, Plain, Service, Tables, Transaction};
use breccia_types::{RequestError, RequestId};
use futures::stream;
use prost::Message;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet, MessageOptions,
    MethodDescriptorProto, ServiceDescriptorProto,
};

use crate::support::{Member, NAME, Total};

/// Has the encoding of `map<string, string> labels = 1`, but keeps the order of its entries.
#[derive(Clone, PartialEq, Message)]
struct Labels {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<Entry>,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(string, tag = "1")]
    key: String,
}

fn descriptors() -> &'static [u8] {
    let text = |text: &str| Some(text.to_owned());
    let field = |name, number, label: Label, of: Option<&str>| FieldDescriptorProto {
        name: text(name),
        number: Some(number),
        label: Some(label.into()),
        r#type: Some(of.map_or(Type::String, |_| Type::Message).into()),
        type_name: of.and_then(text),
        ..FieldDescriptorProto::default()
    };
    let entry = DescriptorProto {
        name: text("LabelsEntry"),
        field: vec![
            field("key", 1, Label::Optional, None),
            field("value", 2, Label::Optional, None),
        ],
        options: Some(MessageOptions { map_entry: Some(true), ..MessageOptions::default() }),
        ..DescriptorProto::default()
    };
    let labels = DescriptorProto {
        name: text("Labels"),
        field: vec![field("labels", 1, Label::Repeated, Some(".test.Labels.LabelsEntry"))],
        nested_type: vec![entry],
        ..DescriptorProto::default()
    };
    let method = vec![MethodDescriptorProto {
        name: text("Label"),
        input_type: text(".test.Labels"),
        output_type: text(".test.Labels"),
        ..MethodDescriptorProto::default()
    }];
    let file = FileDescriptorProto {
        name: text("test.proto"),
        package: text("test"),
        message_type: vec![labels],
        service: vec![ServiceDescriptorProto { name: text("Counters"), method, options: None }],
        ..FileDescriptorProto::default()
    };
    FileDescriptorSet { file: vec![file] }.encode_to_vec().leak()
}

/// A service that counts its calls. Without descriptors it knows of no maps, and stores the digest
/// of each request as it was received, as earlier releases did.
fn service(descriptors: &'static [u8]) -> Service<Plain<String, u64>> {
    let count = |counts: &Plain<String, u64>, tx: &mut Transaction<'_>, _: Labels| {
        let total = counts.get(tx, "all")?.unwrap_or_default() + 1;
        counts.put(tx, "all", &total);
        Ok(Total { total })
    };
    Service::new(NAME, descriptors, |tables: &mut Tables| tables.plain("counts")).write_each(
        "Label",
        |_: &Labels| Partition::of::<String>("key", "all"),
        count,
    )
}

/// Sends the labels once as a single request and once as a stream, and returns both counts.
async fn label(calls: &Calls, id: &str, keys: [&str; 2]) -> Result<[u64; 2], CallError> {
    let entries = keys.map(|key| Entry { key: key.to_owned() }).to_vec();
    let request = bytes::Bytes::from(Labels { entries }.encode_to_vec());
    let caller = Caller { id: Some(RequestId::named(id.as_bytes())), ..Caller::default() };
    let single = calls.call((NAME, "Label"), request.clone(), caller).await?;
    let each = calls.call_each((NAME, "Label"), stream::iter([Ok(request)]), caller).await?;
    Ok([single, each].map(|reply| Total::decode(reply).expect("a total").total))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_matches_the_digest_of_unsorted_map_entries_too() {
    let old = Member::open(service(&[]), tempfile::tempdir().expect("a folder"), &[]).await;
    assert_eq!(label(&old.calls, "old", ["b", "a"]).await.expect("counts"), [1, 2]);
    old.node.shutdown().await;
    let Member { node, calls, folder } = old;
    drop((node, calls));

    let new = Member::open(service(descriptors()), folder, &[]).await;
    assert_eq!(label(&new.calls, "old", ["b", "a"]).await.expect("is remembered"), [1, 2]);
    for keys in [["b", "a"], ["a", "b"]] {
        assert_eq!(label(&new.calls, "new", keys).await.expect("counts once"), [3, 4]);
    }
    for id in ["old", "new"] {
        let other = label(&new.calls, id, ["c", "a"]).await;
        assert!(matches!(other, Err(CallError::Node(RequestError::RequestIdReused))), "{other:?}");
    }
    new.node.shutdown().await;
}
