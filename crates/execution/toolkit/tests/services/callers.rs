//! Functions of every kind see who calls them, wherever they run.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Credentials, REASON_HIDDEN};
use breccia_testkit::cluster::{config, open_again};
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{
    AnyService, CalledBy, Caller, Partition, Plain, Result, Service, Services, Snapshot, Tables,
    Transaction, caller,
};
use breccia_types::RequestId;
use futures::StreamExt;
use prost::Message;

use crate::support::{Member, NAME, Total, ask, cluster_with, shut_down};

const ANNA: &str = "User(\"anna\")";

/// Keeps who has written a key last.
struct Guestbook(Plain<String, String>);

fn who() -> String {
    format!("{:?}", caller())
}

impl Guestbook {
    fn sign(&self, tx: &mut Transaction<'_>, key: String) -> Result<String> {
        self.0.put(tx, &key, &who());
        Ok(who())
    }

    fn sign_later(&self, tx: &mut Transaction<'_>, key: String) -> Result<String> {
        for key in [format!("{key}-elsewhere"), key] {
            tx.after(Duration::ZERO).call(NAME, "Sign", &key);
        }
        Ok(who())
    }

    fn signed(&self, view: &Snapshot<'_>, key: String) -> Result<String> {
        Ok(self.0.get(view, &key)?.unwrap_or_default())
    }

    fn strangers(&self, _: &Snapshot<'_>, _: String) -> Result<Total> {
        Ok(Total { total: u64::from(caller().user().is_none()) })
    }
}

fn service() -> Service<Guestbook> {
    let key = |key: &String| Partition::of::<String>("key", key);
    Service::new(NAME, &[], |tables: &mut Tables| Guestbook(tables.plain("guests")))
        .write("Sign", key, Guestbook::sign)
        .write("SignLater", key, Guestbook::sign_later)
        .read("Signed", key, Guestbook::signed)
        .read("Read", key, |_, _, _: String| Ok(who()))
        .stream("Stream", key, |_, _, _: String, replies| replies.send([Ok(who())]))
        .route("Route", key, true, |_, (): &(), _: String| Box::pin(async { Ok(who()) }))
        .here("Here", |_, _, _: String| Box::pin(async { Ok(who()) }))
        .here("Through", |_, cluster, key: String| {
            Box::pin(cluster.call::<_, String>(NAME, "Read", key))
        })
        .reduce("Strangers", Guestbook::strangers, |total: Total| total)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_function_sees_its_caller_through_every_node() {
    let members = cluster_with(3, service).await;
    for (number, member) in (0_u8..).zip(&members) {
        let anna = member.calls.by(CalledBy::User("anna".to_owned()));
        let key = format!("key-{number}");
        let told = async |calls, method, key: &str, id| {
            ask::<String>(calls, method, key, id).await.expect(method)
        };
        for method in ["Sign", "Read", "Route", "Here"] {
            assert_eq!(told(&anna, method, "one", None).await, ANNA, "{method}");
            assert_eq!(told(&member.calls, method, "one", None).await, "Anonymous", "{method}");
        }
        assert_eq!(told(&anna, "Through", "one", None).await, "Service");
        let request = key.encode_to_vec().into();
        let replies = anna.call_stream((NAME, "Stream"), request, Caller::default()).await;
        let first = Box::pin(replies.expect("begins")).next().await.expect("one").expect("a reply");
        assert_eq!(String::decode(first).expect("text"), ANNA);
        let strangers =
            async |calls| ask::<Total>(calls, "Strangers", "", None).await.expect("all");
        assert_eq!(strangers(&anna).await.total, 0);
        assert!(strangers(&member.calls).await.total > 0);

        // Who knows the id of another's call does not get its reply.
        let id = Some(RequestId::new([number; 16]));
        assert_eq!(told(&anna, "Sign", "one", id).await, ANNA);
        assert_eq!(told(&member.calls, "Sign", "one", id).await, "Anonymous");

        told(&anna, "SignLater", &key, None).await;
        for key in [format!("{key}-elsewhere"), key] {
            let is_signed = async || told(&anna, "Signed", &key, None).await == "Service";
            wait_until("the service has made the call", is_signed).await;
        }
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_with_observe_learns_why_a_call_has_failed() {
    let folder = tempfile::tempdir().expect("a folder");
    let Member { node, calls, folder } = Member::open(service(), folder, &[]).await;
    node.access().create_user("anna").await.expect("creates");
    let secret = node.access().create_token("anna", None).await.expect("creates").secret;
    node.shutdown().await;
    drop((node, calls));
    let services = Services::new([Arc::new(service()) as Arc<dyn AnyService>]);
    let node = open_again(|| {
        let mut config = config(folder.path(), &[]);
        config.disk_reserve_bytes = Some(1 << 60);
        services.extend(&mut config);
        config
    })
    .await;
    services.open(&node).await.expect("opens");
    let anna = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
    let anna = node.asked_by(anna.expect("signs in"));
    for (client, expected) in [(&node, "bytes left"), (&anna, REASON_HIDDEN)] {
        let calls = services.calls(node.clone()).for_client(client);
        let error = ask::<String>(&calls, "Sign", "one", None).await.expect_err("fails");
        assert!(error.to_string().contains(expected), "{error}");
    }
    node.shutdown().await;
}
