//! Signing in by SCRAM, and what a role starts with.

use super::Served;

#[tokio::test(flavor = "multi_thread")]
async fn scram_admits_only_the_right_password_and_gives_way_to_tokens() {
    let served = Served::start().await;
    served
        .connect()
        .await
        .check(&[("create user root superuser password 'root-secret'", "")])
        .await;
    let access = served.http.node.access();
    access.set_access_mode(breccia_types::AccessMode::Required).await.expect("secured");
    for (user, password, expected) in [
        ("root", "root-secret", ""),
        ("root", "wrong-secret", "28P01"),
        ("nobody", "root-secret", "28P01"),
    ] {
        let (connection, outcome) = served.try_connect(user, password, "breccia").await;
        assert_eq!((connection.used_scram, outcome.as_str()), (true, expected), "{user}");
    }

    let token = access.create_token("root", None).await.expect("a token");
    for secret in ["root-secret", &token.secret] {
        let mut connection = served.connect_as("root", secret, "breccia").await;
        assert!(!connection.used_scram);
        connection.check(&[("show is_superuser", "on")]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_starts_with_its_settings_and_knows_the_types_of_hidden_tables() {
    let served = Served::start().await;
    let steps = [
        ("create user ann password 'ann-secret'; alter role ann set statement_timeout = '2s'", ""),
        ("alter role ann set statement_timeout = 'soon'", "22023"),
        ("create type mood as enum ('ok'); create table hidden (m mood)", ""),
    ];
    served.connect().await.check(&steps).await;
    let steps = [
        ("select current_setting('statement_timeout'), current_setting('is_superuser')", "2s|off"),
        ("set statement_timeout = 0; reset statement_timeout; show statement_timeout", "2s"),
        ("select 'ok'::mood, count(*) from pg_class where relname = 'hidden'", "ok|0"),
    ];
    served.connect_as("ann", "ann-secret", "breccia").await.check(&steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_privilege_gives_exactly_what_it_says_or_fails() {
    let served = Served::start().await;
    let mut admin = served.connect().await;
    let steps = [
        ("create role staff; create user ann password 'ann-secret' in role staff", ""),
        ("create table p (id int primary key); create table c (id serial, p int references p)", ""),
        ("insert into p values (1); grant insert, update, delete on c to staff", ""),
        ("grant usage on sequence c_id_seq to staff", ""),
        ("revoke all on sequence c_id_seq from staff", "0LP01"),
        ("grant create on schema public to ann", "0LP01"),
        ("grant ann to staff", "0LP01"),
        ("begin; grant select on p to ann; rollback", ""),
    ];
    admin.check(&steps).await;
    let mut ann = served.connect_as("ann", "ann-secret", "breccia").await;
    let steps = [
        ("insert into c (p) values (1)", ""),
        ("begin; insert into c (p) values (1); commit", ""),
        ("insert into c (p) values (2)", "23503"),
        ("select from p", "42P01"),
        ("grant insert, update, delete on c to ann", "42501"),
        ("alter role ann superuser", "42501"),
    ];
    ann.check(&steps).await;
    admin.check(&[("revoke staff from ann", "")]).await;
    ann.check(&[("insert into c (p) values (1)", "42P01")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_owner_of_a_type_can_neither_test_nor_drop_the_columns_of_others() {
    let served = Served::start().await;
    let mut admin = served.connect().await;
    admin
        .check(&[("create user k password 'long-secret'; create schema authorization k", "")])
        .await;
    let mut owner = served.connect_as("k", "long-secret", "breccia").await;
    owner.check(&[("create domain k.amount as int; create type k.kind as enum ('a')", "")]).await;
    admin
        .check(&[("create table pay (n k.amount, k k.kind); insert into pay values (5)", "")])
        .await;
    let steps = [
        ("alter domain k.amount add check (value <> 5)", "42501"),
        ("drop domain k.amount cascade", "42501"),
        ("alter type k.kind add value 'b'", ""),
    ];
    owner.check(&steps).await;
    admin.check(&[("update pay set k = 'b' returning *", "5|b")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permission_on_a_schema_covers_no_service_or_function() {
    let served = Served::start().await;
    let grant = "create user ann password 'ann-secret'; grant all on schema public to ann";
    served.connect().await.check(&[(grant, "")]).await;
    let node = &served.http.node;
    let (user, secret) = (Some("ann".to_owned()), "ann-secret".to_owned());
    let credentials = breccia_node::Credentials { user, secret, from: None };
    let identity = node.access().sign_in(credentials).await.expect("signed in");
    let ann = node.asked_by(identity);
    for right in [breccia_types::Right::Write, breccia_types::Right::Manage] {
        assert!(ann.access().check_right_on(right, "orders").is_ok());
        assert!(ann.access().check_right_on_code(right, "orders").is_err());
    }
}
