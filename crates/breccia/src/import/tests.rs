//! Opens texts as `import` opens files, for the tests of this module.

use super::*;

/// The options of an import, and what its table declares.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Asked<'a> {
    key: Option<&'a str>,
    version: Option<&'a str>,
    declared: &'a [Column],
}

impl<'a> Asked<'a> {
    pub(super) fn key(key: &'a str) -> Self {
        Self { key: Some(key), ..Self::default() }
    }

    pub(super) fn version(self, column: &'a str) -> Self {
        Self { version: Some(column), ..self }
    }

    pub(super) fn declared(self, declared: &'a [Column]) -> Self {
        Self { declared, ..self }
    }

    pub(super) fn keys(self) -> Option<Keys> {
        self.key.map(|key| Keys::parse(key, self.version.map(str::to_owned)).expect("a template"))
    }

    pub(super) fn open(self, name: &str, text: &str) -> Result<Box<dyn Rows>> {
        Import::default().open(&mut source(name, text), self.keys(), self.declared)
    }
}

/// A file of this name and text.
pub(super) fn source(name: &str, text: &str) -> Source {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join(name);
    std::fs::write(&path, text).expect("writes");
    Source::open(&path, None).expect("a file")
}

/// The keys and values of the remaining rows, and the bad lines between them.
pub(super) fn all(rows: &mut dyn Rows) -> Vec<Result<(String, String), (u64, String)>> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
    let all = std::iter::from_fn(|| rows.next().expect("reads")).map(|(line, row)| match row {
        Ok(row) => Ok((text(&row.key), text(row.content.bytes()))),
        Err(reason) => Err((line, reason)),
    });
    all.collect()
}
