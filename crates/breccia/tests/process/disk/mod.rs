//! A disk that can lose power: what is left of it is what fsync(2) has promised to the node, and,
//! by luck, more.
//!
//! The model is the manual page, which is less than what today's file systems do:
//!
//! - A file has the bytes that it had when it was last synced. What was appended since may be
//!   there in part: it is cut off somewhere, and sectors before the cut that did not reach the
//!   disk are zeros.
//! - A name (a new one, a renamed or a removed one) is as it was when its folder was last synced;
//!   to sync the file does not suffice. The disk may have got round to later changes by itself,
//!   and then has done so in their order.
//!
//! Not tried: a disk that breaks its own promise, changes of a file before its end (a node that
//! made some would fail its test), and a file that is cut shorter, which counts as done at once.

#![allow(clippy::indexing_slicing, reason = "tests panic")]

mod notes;

use std::fs::{self, OpenOptions};
use std::io::{Seek, SeekFrom, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use breccia_testkit::process::{Node, breccia, preload, serve};
use rand::RngExt;
use rand::rngs::StdRng;

use self::notes::{Inode, Notes, Object};

/// What a disk writes whole or not at all.
const SECTOR_BYTES: u64 = 512;

/// The disk of one node, which has `<folder>/data` on it.
pub(crate) struct Disk {
    folder: tempfile::TempDir,
    /// Beside the folder: the journal, links to all files, and the library that notes.
    notes: tempfile::TempDir,
    /// All of 127/8 is this machine, so that the node can come back at the same port.
    address: Ipv4Addr,
}

impl Disk {
    #[track_caller]
    pub(crate) fn new() -> Self {
        let [folder, notes] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
        let library = notes.path().join("noting.so");
        preload(include_str!("noting.c"), &library)
            .expect("whoever links Rust programs has a C compiler");
        let [a, b, c]: [u8; 3] = rand::random();
        Self { folder, notes, address: Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254)) }
    }

    /// Where other nodes find the node, whenever it runs.
    pub(crate) fn peer(&self) -> String {
        format!("{}:7401", self.address)
    }

    /// How a node is started that the disk takes notes of.
    pub(crate) fn command(&self, more: &[&str]) -> Command {
        self.begin_notes();
        let peer = self.peer();
        let node = ["--peer", &peer, "--memory", "64MiB", "--log", "warn"];
        let mut command = serve(breccia(self.folder.path()), &node);
        command.env("LD_PRELOAD", self.notes.path().join("noting.so"));
        command.env("POWER_NOTES", self.notes.path());
        command.args(more);
        command
    }

    /// Starts a node and waits until it is ready.
    #[track_caller]
    pub(crate) fn start_node(&self, more: &[&str]) -> Node {
        Node::launch(self.folder.path(), self.command(more))
    }

    /// Goes on with the notes of a node that was killed, or notes what is there, all of it
    /// durable.
    fn begin_notes(&self) {
        fs::remove_file(self.notes.path().join("countdown")).ok();
        let path = self.notes.path().join("journal");
        let journal = fs::read_to_string(&path).unwrap_or_else(|_| self.note_all());
        fs::write(path, journal + "start\n").expect("writes");
    }

    /// The next start notes what is there.
    pub(crate) fn forget_notes(&self) {
        fs::remove_file(self.notes.path().join("journal")).expect("removes the notes");
    }

    fn note_all(&self) -> String {
        let files = self.notes.path().join("files");
        fs::remove_dir_all(&files).ok();
        fs::create_dir(&files).expect("makes a folder");
        let mut journal = String::new();
        for path in below(self.folder.path()) {
            let about = fs::metadata(&path).expect("is there");
            let folder = inode(path.parent().expect("a folder"));
            let name = path.file_name().expect("a name").to_str().expect("text");
            let number = about.ino();
            if about.is_dir() {
                journal += &format!("folder {folder} {name} {number}\n");
            } else {
                journal += &format!("file {folder} {name} {number}\n");
                journal += &format!("bytes {number} {}\n", about.len());
                // A file may have several names.
                fs::hard_link(&path, files.join(number.to_string())).ok();
            }
        }
        journal + "durable\n"
    }

    fn read_notes(&self) -> Notes {
        let journal = fs::read_to_string(self.notes.path().join("journal")).expect("reads");
        Notes::read(inode(self.folder.path()), &journal)
    }

    /// How often something was made, renamed, removed or synced, so far.
    pub(crate) fn changes(&self) -> usize {
        let journal = fs::read_to_string(self.notes.path().join("journal")).expect("reads");
        journal.lines().count()
    }

    /// Makes the node kill itself after this many further changes.
    pub(crate) fn kill_after(&self, changes: usize) {
        let [draft, countdown] = ["draft", "countdown"].map(|name| self.notes.path().join(name));
        fs::write(&draft, vec![0; changes]).expect("writes");
        fs::rename(draft, countdown).expect("renames");
    }

    /// Compares the notes with what is there: a call of which they do not know would make every
    /// verdict wrong.
    #[track_caller]
    pub(crate) fn assert_knows_all(&self) {
        let inside = |path: PathBuf| path.strip_prefix(self.folder.path()).map(Path::to_owned);
        let mut present: Vec<_> = below(self.folder.path())
            .into_iter()
            .map(|path| inside(path).expect("inside"))
            .collect();
        present.sort();
        let known: Vec<_> = self.read_notes().names().into_keys().collect();
        assert_eq!(known, present);
    }

    /// Leaves what a loss of power may leave, once the node is dead: with `luck` more than was
    /// promised to it.
    #[track_caller]
    pub(crate) fn lose_power(&self, mut luck: Option<&mut StdRng>) {
        let notes = self.read_notes();
        let kept = luck.as_mut().map_or(0, |random| random.random_range(0..=notes.changes()));
        let left = notes.names_left(kept);
        fs::remove_dir_all(self.folder.path().join("data")).ok();
        let mut seen = Vec::new();
        for (path, object) in left {
            let path = self.folder.path().join(path);
            let Object::File(inode) = object else {
                fs::create_dir(path).expect("makes a folder");
                continue;
            };
            let file = self.notes.path().join("files").join(inode.to_string());
            if !seen.contains(&inode) {
                seen.push(inode);
                leave(&file, notes.durable_bytes(inode), luck.as_deref_mut());
            }
            fs::hard_link(file, path).expect("links");
        }
        fs::remove_file(self.notes.path().join("journal")).expect("removes");
    }
}

/// Takes from a file what was not synced, or part of it.
fn leave(path: &Path, durable: u64, luck: Option<&mut StdRng>) {
    let mut file = OpenOptions::new().write(true).open(path).expect("opens");
    let length = file.metadata().expect("is there").len();
    let Some(random) = luck.filter(|_| durable < length) else {
        return file.set_len(durable).expect("cuts");
    };
    let end = random.random_range(durable..=length);
    file.set_len(end).expect("cuts");
    // Sectors go to the disk in any order.
    let share_missing = [0.0, 0.5, 1.0][random.random_range(0..3)];
    let mut at = durable;
    while at < end {
        let next = (at / SECTOR_BYTES + 1).saturating_mul(SECTOR_BYTES).min(end);
        if random.random_bool(share_missing) {
            file.seek(SeekFrom::Start(at)).expect("seeks");
            let zeros = vec![0; usize::try_from(next - at).expect("a sector")];
            file.write_all(&zeros).expect("writes");
        }
        at = next;
    }
}

fn inode(path: &Path) -> Inode {
    fs::metadata(path).expect("is there").ino()
}

/// All files and folders in a folder, each folder before what it holds.
fn below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("lists").map(|entry| entry.expect("an entry").path());
    entries
        .flat_map(|path| {
            let inside = if path.is_dir() { below(&path) } else { Vec::new() };
            std::iter::once(path).chain(inside)
        })
        .collect()
}
