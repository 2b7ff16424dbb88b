//! Lua libraries.

use super::*;

const SHOP: &str = "#!lua name=shop
local function stock(keys) return tonumber(redis.call('get', keys[1])) or 0 end
redis.register_function('restock', function(keys, args) return redis.call('incrby', keys[1], args[1]) end)
redis.register_function{function_name = 'stock', callback = stock, flags = {'no-writes'}}
redis.register_function{function_name = 'cheat', flags = {'no-writes'},
  callback = function(keys) return redis.call('del', keys[1]) end}";

#[test]
fn a_library_is_called_through_any_node_and_in_transactions() {
    let (_folders, nodes) = three(&[]);
    let [mut one, mut other] = [Client::standalone(&nodes[1]), Client::cluster(&nodes[2])];
    assert_eq!(one.0.ask(&["FUNCTION", "LOAD", SHOP]), "shop");
    for client in [&mut other, &mut one] {
        client.expect(&[
            ("FCALL restock 1 pens 5", ":5"),
            ("FCALL ReStock 1 pens 1", ":6"),
            ("FCALL_RO stock 1 pens", ":6"),
            ("MULTI", "+OK"),
            ("FCALL restock 1 pens 1", "+QUEUED"),
            ("GET pens", "+QUEUED"),
            ("EXEC", ":7 7"),
        ]);
        assert!(client.ask("FCALL_RO restock 1 pens 1").contains("write flag"));
        let error = client.ask("FCALL cheat 1 pens");
        assert!(
            error.ends_with("read-only scripts. script: cheat, on @user_function:6."),
            "{error}"
        );
    }
    assert!(other.ask("FUNCTION LIST WITHCODE").ends_with(SHOP));
    other.expect(&[("FUNCTION DELETE shop", "+OK")]);
    one.expect(&[("FUNCTION LIST", "")]);
    assert!(one.ask("FCALL stock 1 pens").starts_with("-ERR"));
}

#[test]
fn an_invalid_library_changes_nothing_and_a_valid_one_survives_a_restart() {
    let (folder, node) = alone(&[]);
    let mut client = Client::standalone(&node);
    client.0.ask(&["FUNCTION", "LOAD", SHOP]);
    let other = |body: &str| format!("#!lua name=other\n{body}");
    for (source, error) in [
        (SHOP.to_owned(), "Library 'shop' already exists"),
        ("return 1".to_owned(), "Missing library metadata"),
        (
            other("redis.register_function('STOCK', function() end)"),
            "Function STOCK already exists",
        ),
        (other("\nlocal = 1"), "user_function:3:"),
        (other("end local function f()"), "Error compiling function"),
        (other("redis.call('set', 'k', 1)"), "nonexistent global variable 'call'"),
        (other("while true do end"), "ran for too long"),
        (other("local unused"), "No functions registered"),
    ] {
        let reply = client.0.ask(&["FUNCTION", "LOAD", &source]);
        assert!(reply.starts_with("-ERR") && reply.contains(error), "{source}: {reply}");
    }
    drop(node);
    let node = start(folder.path(), &[]);
    Client::standalone(&node).expect(&[
        ("FCALL restock 1 pens 2", ":2"),
        (
            "FUNCTION STATS",
            "running_script (nil) engines LUA libraries_count :1 functions_count :3",
        ),
    ]);
}

#[test]
fn a_restored_cluster_has_the_libraries_of_its_backup() {
    let store = tempfile::tempdir().expect("a folder");
    let url = store.path().to_str().expect("UTF-8");
    let (_folder, node) = alone(&["--backup-url", url, "--backup-key", "none"]);
    assert_eq!(Client::standalone(&node).0.ask(&["FUNCTION", "LOAD", SHOP]), "shop");
    node.run(&["backup", "now"]).ok();
    let (_folder, restored) = alone(&["--restore", url, "--backup-key", "none"]);
    Client::standalone(&restored).expect(&[
        ("FCALL restock 1 pens 2", ":2"),
        ("MULTI", "+OK"),
        ("FCALL missing 0", "-ERR Function not found"),
    ]);
}
