//! CLIENT TRACKING, with writers on other nodes.

use breccia_testkit::process::wait_until_balanced;

use super::*;

/// Starts three nodes whose leaders stay in place, because a new leader tells the clients to flush.
fn three_balanced() -> ([TempDir; 3], [Node; 3]) {
    let (folders, nodes) = three(&[]);
    nodes.iter().for_each(wait_until_balanced);
    (folders, nodes)
}

fn resp3(mut client: Client, options: &str) -> Client {
    client.ask("HELLO 3");
    client.expect(&[(format!("CLIENT TRACKING ON {options}").trim_end(), "+OK")]);
    client
}

#[test]
fn a_client_is_told_once_of_any_change_to_a_key_that_it_has_read() {
    let (_folders, nodes) = three_balanced();
    for (connect, table) in
        [(Client::standalone as fn(&Node) -> Client, "redis:0"), (Client::cluster, "redis")]
    {
        let mut writer = connect(&nodes[0]);
        writer.expect(&[("SET a 1", "+OK"), ("SET brief 1 PX 3000", "+OK")]);
        let mut reader = resp3(connect(&nodes[1]), "");
        reader.expect(&[("MGET a missing brief", "1 (nil) 1")]);
        writer.expect(&[("SET unread 1", "+OK"), ("INCR a", ":2"), ("INCR a", ":3")]);
        assert_eq!(reader.receive(), "invalidate a");
        nodes[2].run(&["put", table, "missing", "now"]).ok();
        assert_eq!(reader.receive(), "invalidate missing");
        assert_eq!(reader.receive(), "invalidate brief");

        // The invalidation of a client's own write precedes its next reply.
        reader.expect(&[("GET a", "3"), ("SET a 4", "+OK"), ("PING", "invalidate a")]);
        assert_eq!(reader.receive(), "+PONG");
        writer.expect(&[("HSETEX h PX 3000 FIELDS 1 f v", ":1")]);
        // This write makes the reader's node catch up, so only the expiry is left to report.
        reader.expect(&[("SET other 1", "+OK"), ("HGET h f", "v")]);
        assert_eq!(reader.receive(), "invalidate h");
        writer.expect(&[("FLUSHDB", "+OK")]);
        assert_eq!(reader.receive(), "invalidate (nil)");
    }
}

#[test]
fn a_resp2_subscriber_receives_the_prefixes_of_another_connection() {
    let (_folder, node) = alone(&[]);
    let [mut subscriber, mut client] = [(); 2].map(|()| Client::standalone(&node));
    let id = subscriber.ask("CLIENT ID").replace(':', "");
    subscriber.ask("SUBSCRIBE __redis__:invalidate");
    client.expect(&[
        ("SET user:old 1 PX 3000", "+OK"),
        (&format!("CLIENT TRACKING ON BCAST PREFIX user: REDIRECT {id}"), "+OK"),
        ("CLIENT TRACKINGINFO", &format!("flags on bcast redirect :{id} prefixes user:")),
        ("MSET user:1 a user:2 b other c", "+OK"),
    ]);
    assert_eq!(subscriber.receive(), "message __redis__:invalidate user:1 user:2");
    assert_eq!(subscriber.receive(), "message __redis__:invalidate user:old");
    assert!(client.ask("CLIENT TRACKING ON BCAST PREFIX user:1").contains("overlaps"));
    assert!(client.ask("CLIENT TRACKING ON").contains("can't switch BCAST"));
}

#[test]
fn only_the_command_after_caching_yes_is_tracked() {
    let (_folder, node) = alone(&[]);
    let mut client = resp3(Client::standalone(&node), "OPTIN");
    client.expect(&[("GET a", "(nil)"), ("CLIENT CACHING YES", "+OK"), ("MGET b", "(nil)")]);
    client.expect(&[("GET c", "(nil)"), ("MSET a 1 b 1 c 1", "+OK"), ("PING", "invalidate b")]);
    assert_eq!(client.receive(), "+PONG");
    client.expect(&[
        ("MULTI", "+OK"),
        ("CLIENT CACHING YES", "-ERR Command not allowed inside a transaction"),
    ]);
}

#[test]
fn a_client_is_told_to_flush_when_its_node_loses_the_leader() {
    let (_folders, nodes) = three_balanced();
    let mut reader = resp3(Client::standalone(&nodes[2]), "");
    reader.expect(&[("GET a", "(nil)")]);
    nodes[..2].iter().for_each(|node| node.signal(Signal::STOP));
    assert_eq!(reader.receive(), "invalidate (nil)");
    nodes[..2].iter().for_each(|node| node.signal(Signal::CONT));
}
