//! Lists objects in S3.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

use super::Listing;
use super::pattern::Pattern;
use super::tree::{JOB_DIRECTORY, Kind, Tree, parents};
use crate::input::Origin;
use crate::lake::{METADATA_FILES_MAX, may_be_table_file};
use crate::s3::{self, Credentials, Started};
use crate::target::COMPLETION_MARKER;
use crate::{Input, LakeFormat, LakeTable, Omission, Reason};

struct Bucket<'a> {
    name: &'a str,
    store: Arc<dyn ObjectStore>,
}

pub(super) fn list(name: &str, key: &str, credentials: Credentials) -> io::Result<Listing> {
    let bucket = Bucket { name, store: s3::connect(name, credentials, s3::DOWNLOAD_TIMEOUT)? };
    let (prefix, pattern) = Pattern::split(key)?;
    let may_be_object = pattern.matches_everything() && !key.is_empty() && !key.ends_with('/');
    let mut listing = match may_be_object.then(|| bucket.head(key)).transpose() {
        Ok(Some(object)) if object.size > 0 || !bucket.has_files(key)? => {
            bucket.list_object(key, object)?
        }
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => bucket.list_prefix(prefix, &pattern)?,
    };
    if listing.lake_table.is_none() && listing.inputs.iter().any(|it| may_be_table_file(&it.name)) {
        listing.lake_table = bucket.lake_table_above(prefix.trim_end_matches('/'))?;
    }
    Ok(listing)
}

impl Bucket<'_> {
    /// Lists an object that was named directly. The marker of a part is beside it, or above its
    /// partition directories, such as `day=1`.
    fn list_object(&self, key: &str, object: ObjectMeta) -> io::Result<Listing> {
        let mut input = Input::named(&self.url(key), self.origin(object));
        if !input.is_part() {
            return Ok(Listing::of(input));
        }
        let mut omissions = Vec::new();
        for directory in parents(key) {
            let job = format!("{directory}{JOB_DIRECTORY}");
            if self.has_files(&job)? {
                omissions.push(Omission { name: self.url(&job), reason: Reason::UnfinishedJob });
            }
            let marker = format!("{directory}{COMPLETION_MARKER}");
            input.marker = if_visible(self.head(&marker))?
                .map(|object| Box::new(Input::named(&self.url(&marker), self.origin(object))));
            let name = directory.rsplit_terminator('/').next().unwrap_or_default();
            if input.marker.is_some() || !name.contains('=') {
                break;
            }
        }
        Ok(Listing { omissions, ..Listing::of(input) })
    }

    fn list_prefix(&self, prefix: &str, pattern: &Pattern) -> io::Result<Listing> {
        let path = parse(prefix)?;
        let mut tree = Tree::new(&self.url(prefix));
        for object in self.start_listing(prefix, usize::MAX)?.wait()? {
            let relative = object.location.as_ref().strip_prefix(path.as_ref());
            let relative = relative.unwrap_or_default().trim_start_matches('/').to_owned();
            // Some programs create an empty object for each directory.
            if object.size > 0 || object.location.filename() == Some(COMPLETION_MARKER) {
                tree.add(relative, Kind::File(self.origin(object)));
            } else {
                tree.add(relative, Kind::EmptyObject);
            }
        }
        Ok(tree.select(pattern))
    }

    fn lake_table_above(&self, key: &str) -> io::Result<Option<LakeTable>> {
        for directory in parents(key) {
            let listings = LakeFormat::ALL.map(|format| {
                let prefix = format!("{directory}{}", format.metadata_directory());
                self.start_listing(&prefix, METADATA_FILES_MAX)
            });
            for (format, listing) in LakeFormat::ALL.into_iter().zip(listings) {
                let objects = if_visible(listing?.wait())?.unwrap_or_default();
                let mut names = objects.iter().filter_map(|object| object.location.filename());
                if names.any(|name| format.is_metadata(name)) {
                    let directory = self.url(directory.trim_end_matches('/'));
                    return Ok(Some(LakeTable { directory, format }));
                }
            }
        }
        Ok(None)
    }

    fn has_files(&self, prefix: &str) -> io::Result<bool> {
        let objects = self.store.list(Some(&parse(prefix)?));
        let found = s3::wait(objects.try_any(|object| std::future::ready(object.size > 0)));
        Ok(if_visible(found)?.unwrap_or(false))
    }

    fn start_listing(
        &self,
        prefix: &str,
        count_max: usize,
    ) -> io::Result<Started<Vec<ObjectMeta>>> {
        s3::start(self.store.list(Some(&parse(prefix)?)).take(count_max).try_collect())
    }

    fn head(&self, key: &str) -> io::Result<ObjectMeta> {
        let store = Arc::clone(&self.store);
        let path = parse(key)?;
        s3::wait(async move { store.head(&path).await })
    }

    fn origin(&self, object: ObjectMeta) -> Origin {
        Origin::Object(Arc::clone(&self.store), object)
    }

    fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.name)
    }
}

fn parse(key: &str) -> io::Result<Path> {
    Path::parse(key).map_err(io::Error::other)
}

/// An import needs no permission for anything but its argument, so a denied request finds nothing.
fn if_visible<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}
