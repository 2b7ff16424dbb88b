use breccia_meta::MetaWrite;
use breccia_types::TableOptions;
use bytes::Bytes;

use breccia_types::RequestError;
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};

use super::*;

#[tokio::test]
async fn a_drop_that_the_process_did_not_live_to_finish_is_finished_at_the_next_start() {
    let data = tempfile::tempdir().expect("a directory");
    let config = || NodeConfig { memory_bytes: 64 << 20, ..NodeConfig::new(data.path()) };
    let node = Node::open(config()).await.expect("opens");
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..50_u32 {
        let put = table.put(row.to_be_bytes().to_vec().into(), Bytes::from_static(b"v"));
        node.write(&table, put, None).await.expect("writes");
    }
    node.inner
        .cluster
        .meta
        .change(&MetaWrite::BeginDrop { name: "t".to_owned() })
        .await
        .expect("begins");
    assert_eq!(node.count(&table).await, Ok(50));
    node.shutdown().await;
    drop(node);

    let node = Node::open(config()).await.expect("opens again");
    let view = KvRead::new(table.view(), ReadOperation::Count);
    for shard in node.shards() {
        assert_eq!(shard.read(&view, &[], node.clock().now()), Ok(KvReadReply::Count(0)));
    }
    let dropped = RequestError::TableDropped { id: table.id };
    assert_eq!(node.count(&table).await, Err(dropped));
    assert_eq!(node.inner.shared.view.state().expect("a state").dropping, []);
}
