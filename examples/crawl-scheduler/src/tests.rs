use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use breccia::testing::Cluster;
use breccia::{Alone, Result};

use crate::sample;
use crate::scheduler::*;

fn wanted(most: u32) -> Wanted {
    Wanted { most }
}

#[test]
fn a_page_is_leased_again_when_its_worker_does_not_come_back() -> Result<()> {
    let mut crawl = CrawlServer::new(Scheduler::open).alone();
    let host =
        || Hosts { hosts: vec![Host { host: "a.example".into(), ..Host::default() }], most: 1 };
    let lease = |crawl: &mut Alone<Scheduler>| {
        crawl.write(|crawl, tx| crawl.lease(tx, host())).map(|mut leased| leased.pages.pop())
    };
    let page = |path: &str| {
        let url = format!("https://a.example/{path}");
        Page { host: "a.example".into(), url, ..Page::default() }
    };
    let new = Pages { pages: vec![page("1"), page("2"), page("1")] };
    assert_eq!(crawl.write(|crawl, tx| crawl.put(tx, new.clone()))?.pages, 2);
    assert_eq!(crawl.write(|crawl, tx| crawl.put(tx, new))?.pages, 0, "they are known");
    let first = lease(&mut crawl)?.unwrap();
    assert_eq!(lease(&mut crawl)?, None, "the host has its pause");
    crawl.advance(Duration::from_secs(1));
    let second = lease(&mut crawl)?.unwrap();
    assert_ne!(first.url, second.url);
    crawl.advance(Duration::from_secs(2));
    assert_eq!(lease(&mut crawl)?, None, "both are leased");
    let done = |page: &Page| Pages { pages: vec![page.clone()] };
    assert_eq!(crawl.write(|crawl, tx| crawl.done(tx, done(&second)))?.pages, 1);
    crawl.advance(Duration::from_secs(300));
    assert_eq!(lease(&mut crawl)?.unwrap().url, first.url);
    assert_eq!(crawl.write(|crawl, tx| crawl.done(tx, done(&first)))?.pages, 0, "it is too late");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_url_is_leased_twice_and_no_host_asked_early_when_a_leader_dies() -> Result<()> {
    const HOSTS: u64 = 30;
    let mut cluster = Cluster::start(3, || CrawlServer::new(Scheduler::open)).await?;
    let crawl = CrawlClient(cluster.client().await?);
    let odd =
        ["ftp://a.example/", "", "http://", "mailto:ann@a.example", &"a.example/".repeat(1_000)];
    let urls = ["Bücher.example/ä b?q=1#top", " HTTP://A.example ", "b.example:8080/x:y"];
    let urls = odd.into_iter().chain(urls).map(Into::into).collect();
    let added = crawl.add(Urls { urls }).await?;
    assert_eq!((added.pages, added.refused.len()), (3, 5), "{:?}", added.refused);
    // These hosts have one page each, so they are leased before the kill: if the response were lost,
    // they would have nothing to offer until the lease ends.
    let mut leased = Vec::<Page>::new();
    let begun = Instant::now();
    while leased.len() < 3 {
        assert!(begun.elapsed() < Duration::from_secs(60), "{leased:?}");
        leased.extend(crawl.next(wanted(5)).await?.pages);
    }
    let pages = (0..HOSTS).flat_map(sample::pages).collect();
    assert_eq!(crawl.put(Pages { pages }).await?.pages, HOSTS * 100);
    let seen = Arc::new(Mutex::new(BTreeSet::<String>::new()));
    let workers: Vec<_> = (0..4)
        .map(|_| {
            let (crawl, seen) = (crawl.clone(), Arc::clone(&seen));
            tokio::spawn(async move {
                let (mut leased, begun) = (Vec::new(), Instant::now());
                // A slow machine needs longer to reach every host.
                let has_all = || seen.lock().unwrap().len() as u64 >= HOSTS;
                while begun.elapsed() < Duration::from_secs(if has_all() { 8 } else { 60 }) {
                    // A node that dies may take an answer with it, and what it leased is due again later.
                    if let Ok(mut next) = crawl.next(wanted(5)).await {
                        seen.lock().unwrap().extend(next.pages.iter().map(|it| it.host.clone()));
                        leased.append(&mut next.pages);
                    }
                }
                leased
            })
        })
        .collect();
    cluster.kill_leader_of("www.shop-00000.example").await?;
    let mut by_host = BTreeMap::<_, Vec<_>>::new();
    let mut urls = BTreeMap::<_, usize>::new();
    for worker in workers {
        leased.extend(worker.await.unwrap());
    }
    for page in leased {
        by_host.entry(page.host).or_default().push(page.until - LEASE);
        *urls.entry(page.url).or_default() += 1;
    }
    assert!(urls.values().all(|times| *times == 1), "{urls:?}");
    assert!(urls.contains_key("https://xn--bcher-kva.example/%C3%A4%20b?q=1"), "{urls:?}");
    assert_eq!(by_host.len() as u64, HOSTS + 3);
    for (host, mut times) in by_host {
        times.sort_unstable();
        assert!(times.windows(2).all(|two| two[1] - two[0] >= PAUSE), "{host}: {times:?}");
    }
    assert_eq!(crawl.largest(wanted(3)).await?.hosts.len(), 3);
    cluster.shut_down().await;
    Ok(())
}
