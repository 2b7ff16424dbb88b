//! The ACL rules of signed-in users, on a node that does not require signing in.

use super::*;

/// Creates the user `shop` with these rules, and signs in as that user.
fn shop(node: &Node, rules: &str) -> Client {
    Client::cluster(node)
        .expect(&[(&format!("ACL SETUSER shop reset on >password1 {rules}"), "+OK")]);
    let mut client = Client::cluster(node);
    client.expect(&[("AUTH shop password1", "+OK")]);
    client
}

#[track_caller]
fn assert_denied(client: &mut Client, commands: &[&str]) {
    for command in commands {
        let reply = client.ask(command);
        assert!(reply.starts_with("-NOPERM"), "{command}: {reply}");
    }
}

#[test]
fn key_and_command_rules_apply_in_the_open_mode() {
    let (_folder, node) = alone(&[]);
    let mut anyone = Client::cluster(&node);
    anyone.expect(&[("SET secret 1", "+OK"), ("SET cart:1 milk", "+OK")]);
    let mut reader = shop(&node, "~cart:* +@read");
    reader.expect(&[("GET cart:1", "milk"), ("KEYS cart:*", "cart:1")]);
    assert_denied(&mut reader, &["GET secret", "DEL secret", "DEL cart:1", "KEYS *", "SCAN 0"]);
    assert_denied(&mut reader, &["PING", "INFO", "MULTI", "EVAL_RO return(1) 0", "ACL LIST"]);
    let mut writer = shop(&node, "~cart:* +@all -@transaction");
    writer
        .expect(&[("PING", "+PONG"), ("EVAL return(redis.call('get','cart:1')) 1 cart:1", "milk")]);
    assert_denied(&mut writer, &["EVAL return(redis.call('get','secret')) 1 {secret}", "MULTI"]);
    assert_denied(&mut writer, &["CLIENT TRACKING ON BCAST", "FLUSHALL", "FUNCTION DUMP"]);
    anyone.expect(&[("ACL SETUSER shop off", "+OK"), ("GET secret", "1")]);
    assert!(writer.ask("GET cart:1").starts_with("-NOAUTH"));
}

#[test]
fn channel_rules_apply_to_every_way_of_sending_and_receiving() {
    let (_folder, node) = alone(&[]);
    assert_denied(&mut shop(&node, "~* +@all"), &["SUBSCRIBE news", "PUBLISH news m"]);
    let mut client = shop(&node, "~* resetchannels &news &eu:* +@all");
    assert_denied(&mut client, &["SUBSCRIBE news private", "SSUBSCRIBE private", "PSUBSCRIBE *"]);
    assert_denied(&mut client, &["PSUBSCRIBE eu:de*", "PUBLISH private m", "SPUBLISH private m"]);
    assert_denied(&mut client, &["EVAL redis.call('publish','private','m') 0"]);
    client.expect(&[("EVAL return(redis.call('publish','eu:de','m')) 0", ":0"), ("MULTI", "+OK")]);
    assert_denied(&mut client, &["PUBLISH private m"]);
    assert!(client.ask("EXEC").starts_with("-EXECABORT"));

    let mut client = shop(&node, "&eu:* +psubscribe");
    client.expect(&[("PSUBSCRIBE eu:*", "psubscribe eu:* :1")]);
    let mut anyone = Client::cluster(&node);
    anyone.expect(&[("PUBLISH eu:de first", ":1")]);
    assert_eq!(client.receive(), "pmessage eu:* eu:de first");
    anyone.expect(&[("ACL SETUSER shop resetchannels", "+OK")]);
    anyone.ask("PUBLISH eu:de second");
    assert!(client.0.reply().is_none(), "the connection is closed");
}

#[test]
fn a_user_is_notified_of_the_keys_that_it_may_read() {
    let (_folder, node) = alone(&[]);
    let mut client = shop(&node, "~cart:* &* +@all");
    client.expect(&[("PSUBSCRIBE __key*", "psubscribe __key* :1")]);
    Client::cluster(&node).expect(&[
        ("CONFIG SET notify-keyspace-events KE$", "+OK"),
        ("SET secret 1", "+OK"),
        ("SET cart:1 milk", "+OK"),
    ]);
    assert_eq!(client.receive(), "pmessage __key* __keyspace@0__:cart:1 set");
    assert_eq!(client.receive(), "pmessage __key* __keyevent@0__:set cart:1");
}
