use breccia::testing::Cluster;
use breccia::{Alone, Result};

use crate::archive::*;

fn page(path: &str, at: &str, html: impl Into<Vec<u8>>) -> Page {
    Page { host: "a.example".into(), path: path.into(), at: at.into(), html: html.into() }
}

fn visit(path: &str, at: &str) -> Visit {
    Visit { host: "a.example".into(), path: path.into(), at: at.into() }
}

/// A page of some length that has much in common with others.
fn long(number: usize, change: &str) -> String {
    let rows = (0..100).map(|row| format!("<tr><td>{row}</td><td>{}</td></tr>\n", row * number));
    format!("<html><title>{number}</title><table>{}</table>{change}", rows.collect::<String>())
}

#[test]
fn a_page_is_as_it_was_whatever_its_encoding_and_what_is_none_is_refused() -> Result<()> {
    let mut archive = ArchiveServer::new(Store::open).alone();
    let store = |archive: &mut Alone<Store>, pages: Vec<Page>| {
        archive.write(|archive, tx| archive.store(tx, Pages { pages }))
    };
    let latin = b"<meta charset=latin1><p>caf\xe9</p>".to_vec();
    let wide = b"\xff\xfe<\0p\0>\0".to_vec();
    let first = vec![
        page("/", "2026-01-01", "<p>one"),
        page("/latin", "2026-01-01", latin.clone()),
        page("/wide", "2026-01-01", wide.clone()),
        page("/empty", "2026-01-01", ""),
        page("/image", "2026-01-01", b"\x89PNG\0\0".to_vec()),
        page("/when", "last week", "<p>"),
    ];
    let stored = store(&mut archive, first)?;
    assert_eq!((stored.pages, stored.refused), (3, 3), "{:?}", stored.reasons);
    assert!(stored.reasons[2].contains("last week"));
    let second =
        vec![page("/", "2026-02-01", "<p>two"), page("/latin", "2026-02-01", latin.clone())];
    let stored = store(&mut archive, second)?;
    assert_eq!((stored.pages, stored.unchanged), (1, 1));
    let late = store(&mut archive, vec![page("/", "2026-01-15", "<p>late")])?;
    assert_eq!((late.pages, late.refused), (0, 1));
    assert!(late.reasons[0].contains("from 2026-02-01"), "{:?}", late.reasons);
    let fetch = |path: &str, at: &str| {
        archive.read(|archive, view| archive.fetch(view, visit(path, at))).map(|page| page.html)
    };
    assert_eq!(fetch("/", "2026-01-31")?, b"<p>one");
    assert_eq!(fetch("/", "2026-02-01 00:00")?, b"<p>two");
    assert_eq!((fetch("/latin", "")?, fetch("/wide", "")?), (latin, wide));
    assert!(fetch("/", "2025-12-31").is_err());
    let changes = archive.read(|archive, view| archive.changes(view, visit("/", "")))?;
    assert_eq!(changes.times, ["2026-02-01T00:00:00Z", "2026-01-01T00:00:00Z"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_page_is_readable_when_a_leader_dies() -> Result<()> {
    const PAGES: usize = 300;
    const DATES: [&str; 3] = ["2026-01-01", "2026-02-01", "2026-03-01"];
    let mut cluster = Cluster::start(3, || ArchiveServer::new(Store::open)).await?;
    let archive = ArchiveClient(cluster.client().await?);
    let html =
        |number: usize, date: usize| long(number, if number % 3 == date { "<p>new" } else { "" });
    let storing = tokio::spawn({
        let archive = archive.clone();
        async move {
            for (date, at) in DATES.iter().enumerate() {
                for first in (0..PAGES).step_by(20) {
                    let pages = (first..first + 20)
                        .map(|number| page(&format!("/{number}"), at, html(number, date)));
                    archive.store([Pages { pages: pages.collect() }]).await?;
                }
            }
            Ok::<_, breccia::Status>(())
        }
    });
    cluster.kill_leader_of("a.example").await?;
    storing.await.unwrap()?;
    for number in 0..PAGES {
        for (date, at) in DATES.iter().enumerate() {
            let found = archive.fetch(visit(&format!("/{number}"), at)).await?;
            assert_eq!(found.html, html(number, date).into_bytes(), "{number} of {at}");
        }
    }
    let total = archive.total(Nothing {}).await?;
    assert_eq!(total.pages, PAGES as u64);
    assert!(total.stored_bytes * 5 < total.html_bytes, "{total:?}");
    cluster.shut_down().await;
    Ok(())
}
