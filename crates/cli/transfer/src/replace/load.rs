//! Tells the cluster when a load into a staged copy begins and when it finishes.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;

use breccia_client::{Code, Table, TableId};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_types::table::STAGED_SUFFIX;

/// The maximum length of the files, and of the host, in the name of a load.
const SHOWN_BYTES_MAX: usize = 96;

/// A load that the cluster regards as unfinished until [`StagedLoad::finish`] is called.
pub struct StagedLoad {
    /// `None` if the table is no staged copy, or the user may not record loads.
    end: Option<End>,
}

/// The fields of the request that ends a load.
struct End {
    table: String,
    staged: TableId,
    load: String,
}

impl StagedLoad {
    /// Begins one of possibly several loads. Does nothing if the table is no staged copy.
    pub async fn begin(server: &Server, table: &Table, name: &str) -> Result<Self, Failure> {
        let table = table.description();
        let Some(live) = table.name.strip_suffix(STAGED_SUFFIX) else {
            return Ok(Self { end: None });
        };
        let end = End { table: live.to_owned(), staged: table.id, load: name.to_owned() };
        match server.record_load(live, table.id, name).await {
            Ok(()) => Ok(Self { end: Some(end) }),
            Err(error) if error.code() == Some(Code::NotPermitted) => Ok(Self { end: None }),
            Err(error) => Err(server.failed(error)),
        }
    }

    /// Records that the load has reached the end of its source.
    pub async fn finish(&self, server: &Server) -> Result<(), Failure> {
        let Some(End { table, staged, load }) = &self.end else { return Ok(()) };
        server.ask(server.record_load(table, *staged, load).finished()).await
    }
}

/// Names an import so that its repetition has the same name, and an import of other rows does not.
pub fn import_name(files: &[PathBuf], selection: &str, has_pipe: bool) -> String {
    let list: Vec<_> = files.iter().map(|file| file.to_string_lossy()).collect();
    let mut name = format!("import of {}", shortened(&list.join(" ")));
    let mut digest = DefaultHasher::new();
    files.hash(&mut digest);
    selection.hash(&mut digest);
    if !files.iter().all(|file| file.starts_with("s3:")) {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        name = format!("{name} on {}", shortened(&host));
        std::env::current_dir().ok().hash(&mut digest);
    }
    if has_pipe {
        std::process::id().hash(&mut digest);
    }
    format!("{name} #{:08x}", digest.finish() >> 32)
}

fn shortened(text: &str) -> String {
    let mut text = text.replace(char::is_control, "");
    if text.len() > SHOWN_BYTES_MAX {
        text.truncate(text.floor_char_boundary(SHOWN_BYTES_MAX));
        text.push('…');
    }
    text
}
