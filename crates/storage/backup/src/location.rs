//! Where backups are stored.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use breccia_types::ClusterId;
use object_store::path::Path;

use crate::{Error, layout};

/// A directory, or a prefix in an S3 bucket, optionally restricted to one cluster's backups.
#[derive(Clone, PartialEq, Eq)]
pub struct Location {
    pub(crate) root: Root,
    pub(crate) cluster: Option<ClusterId>,
    /// Replaces the environment. Contains credentials, so `Debug` must not show it.
    pub(crate) s3_options: Option<Vec<(String, String)>>,
}

/// The place that contains one folder per cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Root {
    Directory(PathBuf),
    S3 { bucket: String, prefix: Path },
}

impl Location {
    /// Parses `s3://BUCKET/PREFIX`, `file:///PATH` or a path. If the last component is a cluster's
    /// id, the location is restricted to that cluster.
    ///
    /// # Errors
    /// [`Error::InvalidLocation`].
    pub fn parse(url: &str) -> Result<Self, Error> {
        // A secret may contain any character, so no part of a URL with `@` is safe to show.
        let invalid = |reason: &str| match url.contains('@') {
            true => Error::InvalidLocation {
                url: "…@…".into(),
                reason: "give a directory, file:///PATH or s3://BUCKET/PREFIX, and put any \
                         credentials in the AWS_ environment variables"
                    .into(),
            },
            false => Error::InvalidLocation { url: url.to_owned(), reason: reason.into() },
        };
        match url.split_once("://") {
            None if url.trim().is_empty() => Err(invalid("give a directory or s3://BUCKET/PREFIX")),
            None => Ok(Self::directory(url)),
            Some(("file", path)) if path.starts_with('/') => Ok(Self::directory(path)),
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if !layout::is_plain_name(bucket) {
                    return Err(invalid("s3:// must be followed by the name of a bucket"));
                }
                let prefix = prefix.trim_end_matches('/');
                let (parent, last) = prefix.rsplit_once('/').unwrap_or(("", prefix));
                let cluster = layout::parse_cluster(last);
                let prefix = Path::parse(if cluster.is_some() { parent } else { prefix })
                    .map_err(|error| invalid(&error.to_string()))?;
                let root = Root::S3 { bucket: bucket.to_owned(), prefix };
                Ok(Self { root, cluster, s3_options: None })
            }
            Some(_) => Err(invalid("give a directory, file:///PATH or s3://BUCKET/PREFIX")),
        }
    }

    /// Returns the location for a directory. If the last component is a cluster's id, the location
    /// is restricted to that cluster.
    #[must_use]
    pub fn directory(path: impl Into<PathBuf>) -> Self {
        let mut path: PathBuf = path.into().components().collect();
        let cluster = path.file_name().and_then(|name| layout::parse_cluster(name.to_str()?));
        if cluster.is_some() {
            path.pop();
        }
        if path.as_os_str().is_empty() {
            path.push(".");
        }
        Self { root: Root::Directory(path), cluster, s3_options: None }
    }

    /// Configures S3 with these pairs instead of the environment. The names are those of the
    /// environment variables, such as `AWS_ENDPOINT`.
    #[must_use]
    pub fn with_s3_options(self, options: impl IntoIterator<Item = (String, String)>) -> Self {
        Self { s3_options: Some(options.into_iter().collect()), ..self }
    }

    /// Returns the cluster to which the location is restricted, if any.
    #[must_use]
    pub const fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns the store's URL or absolute path, without a cluster. The store is not contacted, so
    /// symbolic links are not resolved.
    #[must_use]
    pub fn store_name(&self) -> String {
        let mut root = self.root.clone();
        if let Root::Directory(path) = &mut root
            && let Ok(absolute) = std::path::absolute(path.as_path())
        {
            *path = absolute;
        }
        Self { root, cluster: None, s3_options: None }.to_string()
    }
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self, Error> {
        Self::parse(url)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.root {
            Root::Directory(path) => write!(f, "{}", path.display())?,
            Root::S3 { bucket, prefix } if prefix.is_root() => write!(f, "s3://{bucket}")?,
            Root::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}")?,
        }
        self.cluster.map_or(Ok(()), |cluster| write!(f, "/{cluster}"))
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Location({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_store_and_may_end_in_a_cluster() {
        let id = ClusterId::new([0xab; 16]);
        for (url, shown, cluster) in [
            ("s3://b".to_owned(), "s3://b".to_owned(), None),
            ("s3://b/p/q/".into(), "s3://b/p/q".into(), None),
            (format!("s3://b/{id}"), format!("s3://b/{id}"), Some(id)),
            (format!("s3://b/p/{id}/"), format!("s3://b/p/{id}"), Some(id)),
            ("file:///a/b".into(), "/a/b".into(), None),
            (format!("a/{id}/"), format!("a/{id}"), Some(id)),
            (id.to_string(), format!("./{id}"), Some(id)),
        ] {
            let location = Location::parse(&url).unwrap();
            assert_eq!((location.to_string(), location.cluster), (shown, cluster));
        }
    }

    #[test]
    fn the_name_of_a_store_does_not_depend_on_its_spelling() {
        let name = |url: &str| Location::parse(url).unwrap().store_name();
        let (id, absolute) =
            (ClusterId::new([0xab; 16]), std::env::current_dir().unwrap().join("a"));
        for url in ["a".to_owned(), "./a/".into(), format!("a/{id}")] {
            assert_eq!(name(&url), absolute.to_str().unwrap());
        }
        assert_eq!(name(&format!("s3://b/p/{id}")), "s3://b/p");
    }

    #[test]
    fn other_urls_are_rejected_and_credentials_are_never_shown() {
        let plain = ["", "s3://", "s3:///p", "s3://b/../p", "gs://b", "file://a"];
        let secret = [
            "s3://secret@b",
            "s3://i:secret@b",
            "s3://i:secret/x@b",
            "s3://b/secret//x@b",
            "https://i:secret@host/b",
        ];
        for url in plain.into_iter().chain(secret) {
            let error = Location::parse(url).unwrap_err();
            assert!(!error.to_string().contains("secret"), "{error}");
        }
        let options = [("AWS_SECRET_ACCESS_KEY".to_owned(), "secret".to_owned())];
        let location = Location::parse("s3://b").unwrap().with_s3_options(options);
        assert_eq!(format!("{location:?}"), "Location(s3://b)");
    }
}
