//! Watches through the generated client and through REST.

use std::time::Duration;

use breccia::Result;
use breccia::breccia_client::{AccessMode, Client, Code, Error, Grant, Right};
use breccia::testing::Cluster;
use breccia_testkit::waiting::PATIENCE;
use futures::future::try_join_all;
use futures::stream::{BoxStream, StreamExt};
use http_body_util::BodyExt;
use tokio::time::timeout;

use crate::bank::{Account, BankClient, account, id, moving, service};
use crate::protocols::post;

type Watch = BoxStream<'static, Result<Account, Error>>;

async fn next(watch: &mut Watch) -> Result<i64, Error> {
    let state = timeout(PATIENCE, watch.next()).await.expect("in time").expect("it has not ended");
    Ok(state?.cents)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_keeps_hundreds_of_watches_while_their_node_dies() -> Result<()> {
    let mut cluster = Cluster::start(3, service).await?;
    let bank = BankClient(cluster.client().await?);
    let missing = bank.watch(id("anna")).await.err().expect("no account yet");
    assert_eq!(missing.to_string(), "anna has no account");
    bank.put(account("anna", 100)).await?;
    bank.put(account("ben", 0)).await?;
    // One connection could not carry this many, and would leave no stream for the transfers.
    let mut watches = try_join_all((0..450).map(|_| bank.watch(id("ben")).into_future())).await?;
    for expected in [0, 10, 20] {
        assert_eq!(try_join_all(watches.iter_mut().map(next)).await?, [expected; 450]);
        if expected == 10 {
            cluster.kill_leader_of("ben").await?;
        }
        bank.transfer(moving("anna", "ben", 10)).await?;
    }
    cluster.shut_down().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rest_watch_gives_one_line_per_state_and_ends_at_its_timeout() -> Result<()> {
    let cluster = Cluster::start(1, service).await?;
    let bank = BankClient(cluster.client().await?);
    let labels = (0..20).map(|number| (number.to_string(), String::new()));
    let labeled = |cents| Account { labels: labels.clone().collect(), ..account("anna", cents) };
    bank.put(labeled(1)).await?;
    let watch = async |query: &str| {
        let response = post(&cluster, &format!("Watch{query}"), None, r#"{"name":"anna"}"#).await;
        assert_eq!(response.headers()["content-type"], "application/x-ndjson");
        response.into_body().into_data_stream()
    };
    let mut lines = watch("").await;
    for cents in 1..=3 {
        let line = lines.next().await.expect("a line")?;
        let line = String::from_utf8_lossy(&line);
        assert!(line.contains(&format!(r#""cents":"{cents}""#)) && line.ends_with("}\n"), "{line}");
        // This commit changes nothing but, at most, the order in which the labels are encoded.
        bank.transfer(moving("anna", "anna", 0)).await?;
        bank.put(labeled(cents + 1)).await?;
    }
    let limited = timeout(PATIENCE, async {
        let mut lines = watch("?timeout_ms=500").await;
        [lines.next().await, lines.next().await].map(|line| line.map(|line| line.is_ok()))
    });
    assert_eq!(limited.await.expect("it ends"), [Some(true), Some(false)]);
    let stopping = timeout(Duration::from_secs(5), cluster.shut_down());
    stopping.await.expect("an open watch does not delay the shutdown");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_needs_the_read_permission_and_ends_when_it_is_revoked() -> Result<()> {
    let cluster = Cluster::start(1, service).await?;
    let open = cluster.client().await?;
    let read = Grant { on: Some("bank.v1.Bank".to_owned()), ..Grant::everywhere(Right::Read) };
    let mut clients = Vec::new();
    for (user, grant) in [("root", Grant::everywhere(Right::Admin)), ("reader", read.clone())] {
        open.create_user(user).await?;
        open.grant(user, grant).await?;
        let builder = Client::builder().token(open.create_token(user, None).await?.token);
        clients.push(BankClient(builder.connect(cluster.addresses()).await?));
    }
    let (root, reader) = (&clients[0], &clients[1]);
    root.0.secure(AccessMode::Required).await?;
    let mut watches = Vec::new();
    for name in ["anna", "ben"] {
        root.put(account(name, 1)).await?;
        let mut watch = reader.watch(id(name)).await?;
        assert_eq!(next(&mut watch).await?, 1);
        watches.push(watch);
    }
    root.0.revoke("reader", read).await?;
    // One watch has a change that it must not reveal, and the other one is idle.
    root.put(account("anna", 2)).await?;
    for watch in &mut watches {
        let error = next(watch).await.expect_err("no permission");
        assert!(matches!(error, Error::Refused { code: Code::NotPermitted, .. }), "{error}");
        assert!(watch.next().await.is_none());
    }
    assert!(reader.watch(id("anna")).await.is_err());
    cluster.shut_down().await;
    Ok(())
}
