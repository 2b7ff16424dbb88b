//! The identity of the running program, which distinguishes its releases.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use breccia_types::id::digest;

/// The number of digits of the build ID that [`release`] shows.
const DIGITS_SHOWN: usize = 12;
/// The start of a 64-bit, little-endian ELF file.
const ELF_MAGIC: [u8; 6] = *b"\x7fELF\x02\x01";
const PT_NOTE: u64 = 4;
const NT_GNU_BUILD_ID: u64 = 3;
const BUILD_ID_BYTES_MAX: u64 = 64;
const DIGEST_CHUNK_BYTES: u64 = 1 << 20;

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Sets the version that [`release`] reports. Only the first call in a process has an effect.
pub fn set_version(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// Returns the program's file name, its version if one is set, and the start of its [`build_id`],
/// as in `shop 1.4.0 (1f0c9a7be2d4)`. The first call may block on the disk.
#[must_use]
pub fn release() -> String {
    let path = std::env::current_exe().unwrap_or_default();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // Linux adds this suffix once a deployment has replaced the file.
    let name = name.trim_end_matches(" (deleted)");
    let version = VERSION.get().map(|version| format!(" {version}")).unwrap_or_default();
    format!("{name}{version} ({:.DIGITS_SHOWN$})", build_id())
}

/// Returns the ELF build ID of the running executable in hexadecimal, a digest of the executable if
/// the linker wrote no ID, or `unknown` if it is unreadable. The first call may block on the disk.
#[must_use]
pub fn build_id() -> &'static str {
    static BUILD_ID: OnceLock<String> = OnceLock::new();
    BUILD_ID.get_or_init(|| {
        // This link leads to the running executable even after its path has been reused.
        let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?));
        file.and_then(|file| identify(&file)).unwrap_or_else(|_| "unknown".to_owned())
    })
}

fn identify(file: &File) -> io::Result<String> {
    let id = linker_id(file).map_or_else(|| content_digest(file), Ok)?;
    Ok(hex::encode(id))
}

/// Searches the note segments, which remain when an executable is stripped.
fn linker_id(file: &File) -> Option<Vec<u8>> {
    read(file, 0, 6).filter(|magic| *magic == ELF_MAGIC)?;
    let (table, size, count) = (number(file, 32, 8)?, number(file, 54, 2)?, number(file, 56, 2)?);
    let headers = (0..count).map(|index| table + index * size);
    headers.filter(|header| number(file, *header, 4) == Some(PT_NOTE)).find_map(|header| {
        let mut note = number(file, header + 8, 8)?;
        let end = note + number(file, header + 32, 8)?;
        let alignment = number(file, header + 48, 8)?.max(4);
        while note < end {
            let (name_bytes, id_bytes) = (number(file, note, 4)?, number(file, note + 4, 4)?);
            let id = (note + 12 + name_bytes).next_multiple_of(alignment);
            if number(file, note + 8, 4)? == NT_GNU_BUILD_ID
                && read(file, note + 12, 4)? == b"GNU\0"
            {
                return read(file, id, id_bytes.min(BUILD_ID_BYTES_MAX));
            }
            note = (id + id_bytes).next_multiple_of(alignment);
        }
        None
    })
}

fn number(file: &File, offset: u64, bytes: u64) -> Option<u64> {
    Some(read(file, offset, bytes)?.iter().rfold(0, |high, byte| (high << 8) | u64::from(*byte)))
}

fn read(file: &File, offset: u64, bytes: u64) -> Option<Vec<u8>> {
    let mut content = vec![0; usize::try_from(bytes).ok()?];
    file.read_exact_at(&mut content, offset).ok()?;
    Some(content)
}

fn content_digest(file: &File) -> io::Result<Vec<u8>> {
    let mut state = Vec::new();
    while file.take(DIGEST_CHUNK_BYTES).read_to_end(&mut state)? > 0 {
        state = digest(&state).to_vec();
    }
    // The first digits are shown, so they must depend on the last bytes too.
    Ok(digest(&state).to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_build_id_is_the_one_that_readelf_shows() {
        let mut readelf = std::process::Command::new("readelf");
        readelf.env("LC_ALL", "C").arg("--notes").arg(std::env::current_exe().expect("a path"));
        let notes = String::from_utf8(readelf.output().expect("runs").stdout).expect("text");
        assert!(notes.contains(&format!("Build ID: {}\n", build_id())), "{notes}");
    }

    #[test]
    fn files_without_a_build_id_are_distinguished_by_their_content() {
        let shown = |changed: u64| {
            let file = tempfile::tempfile().expect("a file");
            file.set_len(DIGEST_CHUNK_BYTES + 1).expect("grows");
            file.write_all_at(b"x", changed).expect("writes");
            identify(&file).expect("reads")[..DIGITS_SHOWN].to_owned()
        };
        assert_eq!(shown(0), shown(0));
        assert_ne!(shown(0), shown(1));
        assert_ne!(shown(0), shown(DIGEST_CHUNK_BYTES));
    }
}
