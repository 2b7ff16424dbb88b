//! Imports, exports and scans by users with limited permissions, and what denials advise.

use breccia_testkit::process::{Node, Said, breccia, run};
use tempfile::TempDir;

use crate::lines::assert_fails;

/// A node that requires users to sign in, with the versioned table `t`.
struct Secured {
    node: Node,
    folder: TempDir,
    admin: String,
}

impl Secured {
    fn start() -> Self {
        let (folder, node) = Node::alone();
        node.run(&["user", "create", "root"]).ok();
        node.run(&["grant", "root", "admin"]).ok();
        let admin = node.run(&["token", "root"]).ok();
        node.run(&["secure", "required"]).ok();
        let secured = Self { node, folder, admin };
        secured.as_admin("table create t --kind versioned").ok();
        secured
    }

    /// Runs a command, whose words are separated by spaces, with a token.
    fn run(&self, token: &str, command: &str, input: &str) -> Said {
        let mut breccia = breccia(self.folder.path());
        breccia.env("BRECCIA_TOKEN", token.trim()).env("BRECCIA_SERVER", &self.node.http);
        run(breccia.args(command.split(' ')), input.as_bytes())
    }

    fn as_admin(&self, command: &str) -> Said {
        self.run(&self.admin, command, "")
    }

    /// Creates a user with grants, and returns a token.
    fn user(&self, name: &str, grants: &[&str]) -> String {
        self.as_admin(&format!("user create {name}")).ok();
        for grant in grants {
            self.as_admin(&format!("grant {name} {grant}")).ok();
        }
        self.as_admin(&format!("token {name}")).ok()
    }

    /// Runs the command with which a message ends, and returns it.
    fn follow(&self, message: &str) -> String {
        let (_, advice) = message.trim().rsplit_once(": breccia ").expect("a command");
        self.as_admin(&advice.replace('\'', "")).ok();
        advice.to_owned()
    }
}

fn keys(rows: &str) -> Vec<&str> {
    rows.lines().filter_map(|row| row.split([',', '\t']).next()).collect()
}

#[test]
fn a_denial_advises_the_narrowest_grant_that_permits_the_request() {
    let cluster = Secured::start();
    cluster.as_admin("table create plain").ok();
    let grants = ["read,write t --prefix shop/", "read plain --prefix shop/"];
    let shop = cluster.user("shop", &grants);
    for (command, advice) in [
        ("put t a/1 v", "grant shop write t --prefix a/1"),
        ("get t a/1", "grant shop read t --prefix a/1"),
        ("scan t --prefix b/", "grant shop read t --prefix b/"),
        ("scan t --from c/1 --to c/5", "grant shop read t --prefix c/"),
        ("export t --format csv --prefix d/", "grant shop read t --prefix d/"),
        ("cas plain e/1 v --if-absent", "grant shop write,read plain --prefix e/1"),
        ("reduce t count", "grant shop read t"),
    ] {
        let denied = cluster.run(&shop, command, "");
        assert_eq!((denied.code, denied.out.as_str()), (4, ""), "{command}: {denied:?}");
        assert!(denied.err.contains(" shop/*"), "it names what the user has: {denied:?}");
        assert_eq!(cluster.follow(&denied.err), advice);
        cluster.run(&shop, command, "").ok();
    }
}

#[test]
fn a_user_with_prefixes_exports_and_scans_the_rows_that_they_may_read() {
    let cluster = Secured::start();
    for key in ["a/1", "a/2", "b/1", "d/1", "d/2", "e/1"] {
        cluster.as_admin(&format!("put t {key} v")).ok();
    }
    let grants = ["d/", "a/", "a/1", "c/"].map(|prefix| format!("read t --prefix {prefix}"));
    let shop = cluster.user("shop", &grants.each_ref().map(String::as_str));
    cluster.as_admin("grant shop write t --prefix b/").ok();
    let readable = ["a/1", "a/2", "d/1", "d/2"];
    let whole = cluster.run(&shop, "export t", "");
    assert!(
        whole.code == 4 && whole.out.is_empty() && whole.err.contains("--readable"),
        "{whole:?}"
    );
    for command in ["export t --format csv --readable", "export t --format csv --readable --latest"]
    {
        let export = cluster.run(&shop, command, "");
        assert!(export.err.contains(r#"begin with "a/" or "c/" or "d/""#), "{export:?}");
        assert_eq!(keys(&export.ok())[1..], readable);
    }
    let part = cluster.run(&shop, "export t --format csv --prefix d/", "");
    assert_eq!((part.err.as_str(), &keys(&part.out)[1..]), ("", &readable[2..]));
    // The limit falls within a prefix, at its end, and at the end of the table.
    for (limit, reverse) in [(1, ""), (2, " --reverse"), (3, ""), (3, " --reverse"), (4, "")] {
        let (mut rows, mut cursor) = (String::new(), String::new());
        loop {
            let page = cluster.run(&shop, &format!("scan t --limit {limit}{reverse}{cursor}"), "");
            assert!((1..=limit).contains(&page.out.lines().count()), "{page:?}");
            rows.push_str(&page.out);
            let Some((_, next)) = page.err.split_once("--cursor ") else { break };
            cursor = format!(" --cursor {}", next.trim());
        }
        let mut found = keys(&rows);
        if !reverse.is_empty() {
            found.reverse();
        }
        assert_eq!(found, readable, "--limit {limit}{reverse}");
    }
}

#[test]
fn no_command_stops_halfway_for_lack_of_a_permission() {
    const CSV: &str = "id,price\n1,2.5\n";
    let cluster = Secured::start();
    let import = |token: &str, table: &str| {
        cluster.run(token, &format!("import {table} - --format csv --key {{id}}"), CSV)
    };
    let writer = cluster.user("writer", &["read,write"]);
    let imported = import(&writer, "t");
    assert_eq!(imported.code, 0, "{imported:?}");
    assert_eq!(cluster.run(&writer, "get t 1", "").ok(), "{\"id\":1,\"price\":2.5}\n");
    let alter = "table alter t --column='id:integer' --column='price:float'";
    assert_eq!(cluster.follow(&imported.err), alter);
    let again = import(&writer, "t");
    assert_eq!((again.code, again.err.as_str()), (0, ""), "there is nothing left to declare");
    let blind = cluster.user("blind", &["write t"]);
    let partial = cluster.run(&blind, "import t - --format csv --key {id}", "id\n1\n");
    assert_fails(&partial, 4, &["nothing was written", "could erase price", "--overwrite"]);
    assert_fails(&import(&blind, "t"), 4, &["could erase fields", "--overwrite"]);
    import(&blind, "t --overwrite").ok();

    for token in [writer, cluster.user("manager", &["manage"])] {
        let denied = import(&token, "new");
        assert!(denied.code == 4 && denied.err.contains("an admin can allow it"), "{denied:?}");
        assert!(
            cluster.as_admin("table describe new").err.contains(r#"table "new" does not exist"#)
        );
    }
    let loader = cluster.user("loader", &["manage", "write new --prefix shop/"]);
    let denied = import(&loader, "new");
    assert!(
        denied.code == 4 && denied.err.contains("only for keys that begin with shop/"),
        "{denied:?}"
    );
    assert_eq!(cluster.as_admin("table describe new").code, 4);

    let leaving = cluster.user("leaving", &["admin,read"]);
    cluster.run(&leaving, "revoke leaving admin,read", "").ok();
    assert_eq!(cluster.as_admin("grant leaving read,observe t").code, 4);
    let left = cluster.run(&leaving, "whoami --json", "").ok();
    assert!(left.contains("\"grants\":[]"), "{left}");
}

#[test]
fn changing_an_index_needs_manage_and_a_list_shows_only_visible_tables() {
    let cluster = Secured::start();
    cluster.as_admin("table alter t --column a:integer").ok();
    let owner = cluster.user("owner", &["manage t"]);
    let writer = cluster.user("writer", &["read,write t", "manage other"]);
    let neighbor = cluster.user("neighbor", &["read other"]);
    cluster.run(&owner, "index create t a --name by_a", "").ok();
    for command in ["index create t a --name by_a", "index drop t by_a"] {
        assert_fails(&cluster.run(&writer, command, ""), 4, &["manage t"]);
    }
    assert!(cluster.run(&writer, "index list", "").ok().contains("by_a"));
    assert!(!cluster.run(&neighbor, "index list", "").ok().contains("by_a"));
    assert_eq!(cluster.run(&neighbor, "index list t", "").code, 4);
    cluster.run(&owner, "index drop t by_a", "").ok();
}
