//! The functions of the service, and its tables.

use breccia::{
    Combine, Down, Plain, Result, Snapshot, Status, Tables, Transaction, Versioned, View, instant,
};
use zstd::bulk::{Compressor, Decompressor};

breccia::include_proto!("archive.v1"); // the messages, `Archive`, `ArchiveServer`, `ArchiveClient`

/// Versions of a page that are kept.
const VERSIONS: u32 = 1_000;
/// What a dictionary has at most.
const DICTIONARY_BYTES: usize = 128 << 10;
const LEVEL: i32 = 9;
const PATH_BYTES_MAX: usize = 8_000;
/// Reasons for refusals that a reply has at most.
const REASONS_MAX: usize = 20;

pub struct Store {
    pages: Versioned<(String, String), Body>, // by host and path, since an instant
    dictionaries: Plain<(String, Down<u64>), Dictionary>, // by host, the newest first
}

impl Store {
    pub fn open(tables: &mut Tables) -> Self {
        let pages = tables.versioned("pages").keep(VERSIONS);
        Self { pages, dictionaries: tables.plain("dictionaries") }
    }

    /// The newest dictionary of a host, after it has learned from pages if it is not full.
    fn learn(&self, tx: &mut Transaction, host: &String, new: &[Page]) -> Result<(u64, Vec<u8>)> {
        let newest = self.dictionaries.scan(tx, (host,)).next().transpose()?;
        let (number, mut html) =
            newest.map_or((0, Vec::new()), |((_, number), known)| (number.0, known.html));
        let learned = new.iter().map(|page| page.html.len()).sum::<usize>();
        // Those of before stay: pages were written with them.
        if html.len() == DICTIONARY_BYTES || learned < html.len() {
            return Ok((number, html));
        }
        for page in new {
            let room = DICTIONARY_BYTES - html.len();
            html.extend(page.html.iter().take(room));
        }
        self.dictionaries.put(tx, (host, Down(number + 1)), &Dictionary { html: html.clone() });
        Ok((number + 1, html))
    }

    fn read(&self, view: &impl View, host: &String, body: &Body) -> Result<Vec<u8>> {
        let dictionary = self.dictionaries.get(view, (host, Down(body.dictionary)))?;
        let mut decompressor = Decompressor::with_dictionary(&dictionary.unwrap_or_default().html)?;
        Ok(decompressor.decompress(&body.zstd, body.html_bytes as usize)?)
    }
}

impl Archive for Store {
    fn store(&self, tx: &mut Transaction, new: Pages) -> Result<Stored> {
        let (mut stored, mut pages) = (Stored::default(), Vec::new());
        for page in new.pages {
            match check(&page) {
                Ok(()) => pages.push(page),
                Err(reason) => stored.refuse(&page.host, &page.path, &reason),
            }
        }
        let Some(host) = pages.first().map(|page| page.host.clone()) else { return Ok(stored) };
        let (dictionary, html) = self.learn(tx, &host, &pages)?;
        let mut compressor = Compressor::with_dictionary(LEVEL, &html)?;
        for Page { path, at, html, .. } in pages {
            let since = if at.is_empty() { tx.now() } else { instant::parse(&at)? };
            if let Err(problem) = tx.check_version(since) {
                stored.refuse(&host, &path, problem.message());
                continue;
            }
            let key = (&host, &path);
            if let Some(newest) = self.pages.get(tx, key)? {
                if newest.since > since {
                    let newest = instant::show(newest.since);
                    stored.refuse(&host, &path, &format!("a newer version exists, from {newest}"));
                    continue;
                }
                if self.read(tx, &host, &newest)? == html {
                    stored.unchanged += 1;
                    continue;
                }
            }
            let zstd = compressor.compress(&html)?;
            let body = Body { dictionary, html_bytes: html.len() as u64, zstd, since };
            self.pages.put_at(tx, key, since, &body);
            stored.pages += 1;
        }
        Ok(stored)
    }

    fn fetch(&self, view: &Snapshot, asked: Visit) -> Result<Page> {
        let until = if asked.at.is_empty() { view.now() } else { instant::parse(&asked.at)? };
        let key = (&asked.host, &asked.path);
        let found = self.pages.history(view, key, i64::MIN..=until, 1)?.pop();
        let found = found.and_then(|version| Some((version.at, version.value?)));
        let (at, body) = found.ok_or_else(|| {
            Status::not_found("the archive has no version of this page at that time")
        })?;
        let html = self.read(view, &asked.host, &body)?;
        Ok(Page { host: asked.host, path: asked.path, at: instant::show(at), html })
    }

    fn changes(&self, view: &Snapshot, asked: Visit) -> Result<Times> {
        let (key, mut times) = ((&asked.host, &asked.path), Vec::new());
        self.pages.each_version(view, key, |_, version| times.push(instant::show(version.at)))?;
        Ok(Times { times })
    }

    fn list(&self, view: &Snapshot, asked: Host) -> Result<impl Iterator<Item = Result<Visit>>> {
        let pages = self.pages.scan(view, (&asked.host,));
        Ok(pages.map(|row| row.map(|((host, path), _)| Visit { host, path, at: String::new() })))
    }

    // At every shard.
    fn total(&self, shard: &Snapshot, _: Nothing) -> Result<Sizes> {
        let (mut total, mut last) = (Sizes::default(), None);
        self.pages.each_version(shard, (), |key, version| {
            total.pages += u64::from(last.as_ref() != Some(key));
            last = Some(key.clone());
            let body = version.value.unwrap_or_default();
            total.versions += 1;
            total.html_bytes += body.html_bytes;
            total.stored_bytes += body.zstd.len() as u64;
        })?;
        for row in self.dictionaries.scan(shard, ()) {
            total.stored_bytes += row?.1.html.len() as u64;
        }
        Ok(total)
    }
}

/// Refuses what is no page. Its encoding is of no account: the bytes are kept.
fn check(page: &Page) -> Result<(), String> {
    if page.html.is_empty() {
        return Err("the page is empty".to_owned());
    }
    let is_wide = page.html.starts_with(b"\xff\xfe") || page.html.starts_with(b"\xfe\xff");
    if page.html.contains(&0) && !is_wide {
        return Err("the page is not text".to_owned());
    }
    if page.path.len() > PATH_BYTES_MAX {
        return Err(format!("the path is longer than {PATH_BYTES_MAX} bytes"));
    }
    if !page.at.is_empty() {
        instant::parse(&page.at).map_err(|status| status.message().to_owned())?;
    }
    Ok(())
}

impl Stored {
    fn refuse(&mut self, host: &str, path: &str, reason: &str) {
        self.refused += 1;
        self.reasons.push(format!("{host}{path}: {reason}"));
        self.reasons.truncate(REASONS_MAX);
    }
}

impl Combine for Stored {
    fn combine(mut self, mut other: Self) -> Self {
        self.reasons.append(&mut other.reasons);
        self.reasons.truncate(REASONS_MAX);
        self.pages += other.pages;
        self.unchanged += other.unchanged;
        self.refused += other.refused;
        self
    }
}

// What two shards come to together, on every node on the way back.
impl Combine for Sizes {
    fn combine(self, other: Self) -> Self {
        Self {
            pages: self.pages + other.pages,
            versions: self.versions + other.versions,
            html_bytes: self.html_bytes + other.html_bytes,
            stored_bytes: self.stored_bytes + other.stored_bytes,
        }
    }
}
