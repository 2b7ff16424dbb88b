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
