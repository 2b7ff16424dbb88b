//! Connections to databases, and the types that are defined in one.

use super::Served;

#[tokio::test(flavor = "multi_thread")]
async fn a_database_accepts_connections_while_it_exists_and_is_not_dropped_under_them() {
    let served = Served::start().await;
    assert_eq!(served.try_connect("guest", "", "shop").await.1, "3D000");
    let mut admin = served.connect_as("guest", "", "postgres").await;
    admin
        .check(&[
            ("begin; create database shop", "25001"),
            ("rollback", ""),
            ("create database shop", ""),
            ("create table t as select 1 n", ""),
            ("select n from t", "1"),
        ])
        .await;

    let mut shop = served.connect_as("guest", "", "shop").await;
    shop.check(&[("select n from t", "42P01"), ("select current_database()", "shop")]).await;
    served.connect().await.check(&[("select n from t", "1")]).await;
    admin.check(&[("drop database shop", "55006"), ("drop database shop with (force)", "")]).await;
    assert_eq!(shop.outcome().await, "57P01");
    assert_eq!(served.try_connect("guest", "", "shop").await.1, "3D000");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_statement_takes_and_returns_an_enum_even_after_it_has_gained_a_label() {
    let served = Served::start().await;
    let mut connection = served.connect().await;
    connection.check(&[("create type mood as enum ('sad', 'ok')", "")]).await;
    let oid: u32 = connection.run("select 'mood'::regtype::oid").await.parse().expect("an OID");
    let parse = [&b"s\0select $1, $1 > 'sad'\0\0\x01"[..], &oid.to_be_bytes()].concat();
    connection.send(b"P", &parse).await;
    for (label, is_binary, expected, next) in [
        ("ok", false, "ok|t", "select"),
        ("glad", true, "22P02", "alter type mood add value 'glad'"),
        ("glad", true, "glad|\x01", "select"),
    ] {
        let format = [0, 1, 0, u8::from(is_binary)];
        let length = u32::try_from(label.len()).expect("a length").to_be_bytes();
        let bind = [&b"\0s\0"[..], &format, &[0, 1], &length, label.as_bytes(), &format].concat();
        connection.send(b"B", &bind).await;
        connection.send(b"E", &[0; 5]).await;
        connection.send(b"S", b"").await;
        assert_eq!(connection.outcome().await, expected);
        connection.check(&[(next, "")]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_settings_that_tools_send_are_accepted_unless_they_would_be_ignored_wrongly() {
    let served = Served::start().await;
    let steps = [
        ("set intervalstyle = iso_8601; select interval '1 year 3 hours'", "P1YT3H"),
        ("reset intervalstyle; select interval '1 day'", "1 day"),
        ("set intervalstyle = sql_standard", "0A000"),
        ("set enable_nestloop = off; set random_page_cost = 1.1; show random_page_cost", "1.1"),
        ("set random_page_cost = -1", "22023"),
        ("set default_with_oids = false; set session_replication_role = origin", ""),
        ("set session_replication_role = replica", "0A000"),
        ("set role guest; set session authorization guest; show role", "guest"),
        ("set role other", "0A000"),
        ("reset all; select current_setting('role'), current_setting('is_superuser')", "none|on"),
        ("set max_connections = 5", "55P02"),
    ];
    served.connect().await.check(&steps).await;
}
