//! Scans for users who may read only some prefixes of a table.
//!
//! A node rejects a scan as a whole if its range could contain a key that the user may not read.
//! The command line then scans the permitted prefixes one after another, and says so.

use breccia_client::{Code, Error, Page, Right};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;

/// The keys that a command asks for.
#[derive(Debug, Default)]
pub(crate) struct Range {
    pub(crate) prefix: Bytes,
    /// The first key, included.
    pub(crate) from: Option<Bytes>,
    /// The end, excluded.
    pub(crate) to: Option<Bytes>,
    pub(crate) is_reverse: bool,
}

/// Starts the scan of the keys with a prefix.
type Open<'a, R> = Box<dyn Fn(&[u8]) -> BoxStream<'static, Result<Page<R>, Error>> + Send + 'a>;

/// The pages of a range, as far as the user may read it.
pub(crate) struct ReadablePages<'a, R> {
    server: &'a Server,
    open: Open<'a, R>,
    /// The page that was read to find out whether the scan is permitted.
    first: Option<Page<R>>,
    pages: BoxStream<'static, Result<Page<R>, Error>>,
    /// The prefixes that remain to be scanned, the next one last.
    remaining: Vec<Bytes>,
}

impl<'a, R> ReadablePages<'a, R> {
    /// Starts the scan of a range. `open` applies everything but the prefix.
    ///
    /// # Errors
    /// The node's denial if the user may read no key of the range, or any other failure of the
    /// scan.
    pub(crate) async fn start(
        server: &'a Server,
        table: &str,
        range: &Range,
        open: impl Fn(&[u8]) -> BoxStream<'static, Result<Page<R>, Error>> + Send + 'a,
    ) -> Result<Self, Failure> {
        let (mut pages, mut remaining) = (open(&range.prefix), Vec::new());
        let first = match pages.try_next().await {
            Err(denial) if denial.code() == Some(Code::NotPermitted) => {
                let grants = server.signed_in_user().await.into_iter().flat_map(|user| user.grants);
                let granted = grants
                    .filter(|grant| grant.right == Right::Read)
                    .filter(|grant| grant.applies_to(table))
                    .filter_map(|grant| grant.prefix);
                let permitted = range.prefixes_among(granted.collect());
                remaining = permitted.iter().rev().cloned().map(Bytes::from).collect();
                let prefix = remaining.pop().ok_or_else(|| server.failed(denial))?;
                let shown: Vec<String> = permitted.iter().map(|own| format!("{own:?}")).collect();
                eprintln!(
                    "only keys that begin with {} are included: you may not read the others",
                    shown.join(" or ")
                );
                pages = open(&prefix);
                None
            }
            first => first.map_err(|error| server.failed(error))?,
        };
        Ok(Self { server, open: Box::new(open), first, pages, remaining })
    }

    /// Starts the scan of all keys with a prefix, for an export.
    ///
    /// # Errors
    /// The node's denial unless the user may read all of them, or any other failure of the scan.
    pub(crate) async fn start_whole(
        server: &'a Server,
        prefix: &[u8],
        open: impl Fn(&[u8]) -> BoxStream<'static, Result<Page<R>, Error>> + Send + 'a,
    ) -> Result<Self, Failure> {
        let mut pages = open(prefix);
        let first = pages.try_next().await.map_err(|error| {
            let is_denial = error.code() == Some(Code::NotPermitted);
            let failure = server.failed(error);
            let advice =
                if is_denial { "without --readable, an export needs every key: " } else { "" };
            Failure::new(failure.exit(), format!("{advice}{failure}"))
        })?;
        Ok(Self { server, open: Box::new(open), first, pages, remaining: Vec::new() })
    }

    /// The next page, or `None` at the end.
    ///
    /// # Errors
    /// Any failure of the scan.
    pub(crate) async fn next(&mut self) -> Result<Option<Page<R>>, Failure> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        loop {
            if let Some(page) = self.server.ask(self.pages.try_next()).await? {
                return Ok(Some(page));
            }
            let Some(prefix) = self.remaining.pop() else { return Ok(None) };
            self.pages = (self.open)(&prefix);
        }
    }
}

impl Range {
    /// Those of the granted prefixes that lie within this range's prefix and overlap its bounds, in
    /// the order of the scan. None of them begins with another, so no key is scanned twice.
    fn prefixes_among(&self, mut granted: Vec<String>) -> Vec<String> {
        granted.retain(|prefix| {
            let prefix = prefix.as_bytes();
            prefix.starts_with(&self.prefix)
                && self.from.as_deref().is_none_or(|from| from < prefix || from.starts_with(prefix))
                && self.to.as_deref().is_none_or(|to| prefix < to)
        });
        granted.sort_unstable();
        granted.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        if self.is_reverse {
            granted.reverse();
        }
        granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn granted_prefixes_are_scanned_once_in_key_order_and_within_the_range() {
        let key = |key: &'static str| Some(Bytes::from(key));
        for (range, expected) in [
            (Range::default(), &["a/", "b/1", "b/2", "c/"][..]),
            (Range { is_reverse: true, ..Range::default() }, &["c/", "b/2", "b/1", "a/"]),
            (Range { prefix: "b".into(), ..Range::default() }, &["b/1", "b/2"]),
            (Range { from: key("b/25"), ..Range::default() }, &["b/2", "c/"]),
            (Range { to: key("b/2"), ..Range::default() }, &["a/", "b/1"]),
            (Range { prefix: "d".into(), ..Range::default() }, &[]),
        ] {
            let granted = ["c/", "a/x", "b/2", "a/", "b/1", "a/y"].map(str::to_owned);
            assert_eq!(range.prefixes_among(granted.to_vec()), expected, "{range:?}");
        }
    }
}
