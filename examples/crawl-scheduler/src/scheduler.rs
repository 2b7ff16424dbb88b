//! The functions of the service, and its tables.

use breccia::{Cluster, Combine, Index, Plain, Result, Snapshot, Tables, Transaction};
use rand::RngExt;
use rand::seq::SliceRandom;
use url::Url;

breccia::include_proto!("crawl.v1"); // the messages, `Crawl`, `CrawlServer`, `CrawlClient`, `CrawlCalls`

const SECOND: i64 = 1_000_000;
/// How long a host is left alone after a page of it was leased.
pub const PAUSE: i64 = SECOND;
/// How long a worker may take for a page before another gets it.
pub const LEASE: i64 = 5 * 60 * SECOND;
/// After how long a page is visited again.
const VISITED_EVERY: i64 = 7 * 24 * 60 * 60 * SECOND;
const PAGES_MAX: u32 = 1_000;
const URL_BYTES_MAX: usize = 8_000;
/// How often hosts are looked for that other workers have not taken meanwhile.
const TRIES: usize = 3;

pub struct Scheduler {
    queue: Plain<(String, i64, String), Place>, // by host, when it is due, and url
    pages: Plain<(String, String), Place>,      // by host and url
    hosts: Plain<String, Host>,
    next: Index<i64, String>, // hosts by when a page of them may be leased
}

impl Scheduler {
    pub fn open(tables: &mut Tables) -> Self {
        let hosts = tables.plain("hosts");
        let next = tables.index("hosts_by_next", &hosts, |host: &Host| Some(host.next));
        Self { queue: tables.plain("queue"), pages: tables.plain("urls"), hosts, next }
    }

    /// Has a page wait until it is due.
    fn queue(&self, tx: &mut Transaction, host: &String, url: &String, due: i64) {
        self.queue.put(tx, (host, due, url), &Place { due });
        self.pages.put(tx, (host, url), &Place { due });
    }

    /// Notes what has become of a host, and when its next page may be leased.
    fn note(&self, tx: &mut Transaction, mut host: Host) -> Result<()> {
        let first = self.queue.scan(tx, (&host.host,)).next().transpose()?;
        host.next = first.map_or(i64::MAX, |((_, due, _), _)| due.max(host.free));
        self.hosts.put(tx, host.host.clone(), &host);
        Ok(())
    }

    fn host(&self, tx: &Transaction, name: &str) -> Result<Host> {
        let unknown = || Host { host: name.to_owned(), ..Host::default() };
        Ok(self.hosts.get(tx, name)?.unwrap_or_else(unknown))
    }
}

impl Crawl for Scheduler {
    async fn add(&self, cluster: &Cluster, new: Urls) -> Result<Added> {
        let (mut pages, mut refused) = (Vec::new(), Vec::new());
        for text in new.urls {
            match read(&text) {
                Ok(page) => pages.push(page),
                Err(reason) => refused.push(format!("{text:?} is not a valid page URL: {reason}")),
            }
        }
        let added = cluster.put(Pages { pages }).await?;
        Ok(Added { refused, ..added })
    }

    fn put(&self, tx: &mut Transaction, new: Pages) -> Result<Added> {
        let Some(first) = new.pages.first() else { return Ok(Added::default()) };
        let (now, mut host) = (tx.now(), self.host(tx, &first.host)?);
        let before = host.pages;
        for page in &new.pages {
            if self.pages.get(tx, (&page.host, &page.url))?.is_none() {
                self.queue(tx, &page.host, &page.url, now);
                host.pages += 1;
            }
        }
        let pages = host.pages - before;
        if pages > 0 {
            self.note(tx, host)?;
        }
        Ok(Added { pages, ..Added::default() })
    }

    async fn next(&self, cluster: &Cluster, wanted: Wanted) -> Result<Pages> {
        let most = wanted.most.clamp(1, PAGES_MAX);
        let mut leased = Pages::default();
        for _ in 0..TRIES {
            let missing = most - leased.pages.len() as u32;
            if missing == 0 {
                break;
            }
            // Some more than are wanted, as other workers may take them first.
            let mut due = cluster.due(Wanted { most: 2 * missing }).await?;
            // One that was asked a moment ago may be free again, and gives no second page to one
            // worker.
            due.hosts.retain(|host| leased.pages.iter().all(|page| page.host != host.host));
            due.hosts.shuffle(&mut rand::rng());
            due.hosts.truncate(missing as usize);
            if due.hosts.is_empty() {
                break;
            }
            match cluster.lease(due).await {
                Ok(mut more) => leased.pages.append(&mut more.pages),
                // What is leased already is for the worker.
                Err(_) if !leased.pages.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(leased)
    }

    // At every shard.
    fn due(&self, shard: &Snapshot, wanted: Wanted) -> Result<Hosts> {
        let mut due = Hosts { most: wanted.most, ..Hosts::default() };
        let (now, first) = (shard.now(), self.next.scan(shard).next().transpose()?);
        let Some((first, _)) = first.filter(|(first, _)| *first <= now) else { return Ok(due) };
        // Any that are due, and not the first: other workers ask, too.
        let begin = rand::rng().random_range(first..=now);
        let until =
            |end: i64| move |row: &Result<(i64, _)>| !matches!(row, Ok((next, _)) if *next > end);
        let later = self.next.scan_from(shard, begin).take_while(until(now));
        let earlier = self.next.scan(shard).take_while(until(begin - 1));
        for row in later.chain(earlier).take(wanted.most as usize) {
            let (next, host) = row?;
            due.hosts.push(Host { host, next, ..Host::default() });
        }
        Ok(due)
    }

    fn lease(&self, tx: &mut Transaction, asked: Hosts) -> Result<Pages> {
        let (now, mut leased) = (tx.now(), Pages::default());
        for Host { host, .. } in asked.hosts.into_iter().take(1) {
            let mut state = self.host(tx, &host)?;
            let first = self.queue.scan(tx, (&host,)).next().transpose()?;
            // Else another worker was first.
            if let Some(((_, due, url), _)) = first
                && due.max(state.free) <= now
            {
                self.queue.take(tx, (&host, due, &url))?;
                self.queue(tx, &host, &url, now + LEASE);
                state.free = now + PAUSE;
                self.note(tx, state)?;
                leased.pages.push(Page { host, url, until: now + LEASE, gone: false });
            }
        }
        Ok(leased)
    }

    fn done(&self, tx: &mut Transaction, visited: Pages) -> Result<Added> {
        let Some(first) = visited.pages.first() else { return Ok(Added::default()) };
        let (now, mut host, mut pages) = (tx.now(), self.host(tx, &first.host)?, 0);
        for Page { host: name, url, until, gone } in &visited.pages {
            // Who comes late may find the page leased to another worker.
            if self.pages.get(tx, (name, url))?.is_none_or(|place| place.due != *until) {
                continue;
            }
            self.queue.take(tx, (name, until, url))?;
            if *gone {
                self.pages.take(tx, (name, url))?;
                host.pages = host.pages.saturating_sub(1);
            } else {
                self.queue(tx, name, url, now + VISITED_EVERY);
            }
            pages += 1;
        }
        if pages > 0 {
            self.note(tx, host)?;
        }
        Ok(Added { pages, ..Added::default() })
    }

    // At every shard.
    fn largest(&self, shard: &Snapshot, wanted: Wanted) -> Result<Hosts> {
        let hosts = self.hosts.scan(shard, ()).map(|row| row.map(|(_, host)| host));
        let all = Hosts { hosts: hosts.collect::<Result<_>>()?, most: wanted.most };
        Ok(all.only(|host| std::cmp::Reverse(host.pages)))
    }
}

/// Reads a url, as people type it: with or without `https://`.
fn read(text: &str) -> std::result::Result<Page, String> {
    let trimmed = text.trim();
    let has_port = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit());
    let is_bare = trimmed.split_once(':').is_none_or(|(_, rest)| has_port(rest));
    let url = if is_bare { Url::parse(&format!("https://{trimmed}")) } else { Url::parse(trimmed) };
    let mut url = url.map_err(|error| error.to_string())?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(format!("the scheme must be http or https, not {}", url.scheme()));
    }
    if url.as_str().len() > URL_BYTES_MAX {
        return Err(format!("it is longer than {URL_BYTES_MAX} bytes"));
    }
    // What is behind # is a place on the page.
    url.set_fragment(None);
    let host = url.host_str().unwrap_or_default().to_owned();
    Ok(Page { host, url: url.into(), ..Page::default() })
}

impl Hosts {
    /// The first hosts by something, as many as are wanted.
    fn only<O: Ord>(mut self, by: impl Fn(&Host) -> O) -> Self {
        self.hosts.sort_by_key(by);
        self.hosts.truncate(self.most as usize);
        self
    }
}

// What two shards come to together, on every node on the way back.
impl Combine for Hosts {
    fn combine(mut self, mut other: Self) -> Self {
        self.hosts.append(&mut other.hosts);
        self.only(|host| (std::cmp::Reverse(host.pages), host.next))
    }
}

impl Combine for Pages {
    fn combine(mut self, mut other: Self) -> Self {
        self.pages.append(&mut other.pages);
        self
    }
}

impl Combine for Added {
    fn combine(mut self, mut other: Self) -> Self {
        self.refused.append(&mut other.refused);
        Self { pages: self.pages + other.pages, ..self }
    }
}
