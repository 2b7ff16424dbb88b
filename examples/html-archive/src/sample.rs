//! Sample data: the HTML files of a folder, stored three times, a tenth of them changed each time.

use std::fs;
use std::path::{Path, PathBuf};

use breccia::{Result, Sample, Status};

use crate::archive::{ArchiveClient, Page, Pages};

const FOLDER: &str = "/usr/share/doc";
const VISITS: [&str; 3] = ["2026-10-01", "2026-11-01", "2026-12-01"];
/// How much is sent at a time, or a little more.
const CALL_BYTES: u64 = 2 << 20;

/// The pages of the folder that `PAGES` names. Each folder in it is a host.
pub fn all(client: ArchiveClient) -> Result<Sample> {
    let folder = std::env::var_os("PAGES").map_or_else(|| PathBuf::from(FOLDER), PathBuf::from);
    let mut files = Vec::new();
    find(&folder, &mut files)?;
    if files.is_empty() {
        return Err(Status::not_found(format!(
            "{} has no .html files: install documentation, such as Debian's rust-doc and \
             python3-doc, or name another directory with PAGES=DIR",
            folder.display()
        )));
    }
    files.sort();
    let mut calls: Vec<Vec<(usize, PathBuf)>> = Vec::new();
    let mut room = 0;
    for (number, (file, bytes)) in files.into_iter().enumerate() {
        if room == 0 {
            calls.push(Vec::new());
            room = CALL_BYTES;
        }
        room = room.saturating_sub(bytes);
        calls.last_mut().into_iter().for_each(|call| call.push((number, file.clone())));
    }
    Ok(Sample::new(calls.len() as u64, move |part| {
        let (client, folder, call) = (client.clone(), folder.clone(), calls[part as usize].clone());
        async move {
            for visit in 0..VISITS.len() {
                let pages = call.iter().map(|(number, file)| page(&folder, file, *number, visit));
                client.store([Pages { pages: pages.collect::<std::io::Result<_>>()? }]).await?;
            }
            Ok(())
        }
    }))
}

fn find(folder: &Path, files: &mut Vec<(PathBuf, u64)>) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let (path, kind) = (entry.path(), entry.file_type()?);
        if kind.is_dir() {
            find(&path, files)?;
        } else if kind.is_file() && path.extension().is_some_and(|name| name == "html") {
            files.push((path, entry.metadata()?.len()));
        }
    }
    Ok(())
}

/// A file as it was found on one of the visits.
pub fn page(folder: &Path, file: &Path, number: usize, visit: usize) -> std::io::Result<Page> {
    let mut html = fs::read(file)?;
    // Each visit finds another tenth changed.
    for changed in (1..=visit).filter(|visit| number % 10 == *visit) {
        html.extend(format!("<p>Changed on {}.</p>\n", VISITS[changed]).into_bytes());
    }
    let name = file.strip_prefix(folder).unwrap_or(file).to_string_lossy().into_owned();
    let (host, path) = name.split_once('/').unwrap_or(("files", &name));
    let (host, path, at) = (host.to_owned(), format!("/{path}"), VISITS[visit].to_owned());
    Ok(Page { host, path, at, html })
}
