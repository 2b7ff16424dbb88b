//! A small disk that a test fills.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use super::namespace::Namespace;
use super::node::{Node, serve};
use super::program::program;

/// A small disk of its own, in memory, mounted on `<folder>/data` for the nodes started on
/// it and for nobody else. Needs user namespaces, or root.
#[derive(Debug)]
pub struct SmallDisk {
    namespace: Namespace,
    folder: PathBuf,
}

impl SmallDisk {
    /// Mounts a disk of so many MiB.
    #[track_caller]
    pub fn mount(folder: &Path, mebibytes: u32) -> Self {
        let data = folder.join("data");
        std::fs::create_dir(&data).expect("makes the mount point");
        let mount = format!("mount -t tmpfs -o size={mebibytes}m small '{}'", data.display());
        let inside = format!("--wdns={}", folder.display());
        let enter = ["--user", "--mount", "--preserve-credentials", &inside];
        let namespace = Namespace::new(&["--user", "--map-root-user", "--mount"], &mount, &enter);
        Self { namespace: namespace.expect("a namespace"), folder: folder.to_owned() }
    }

    /// Makes the disk larger.
    #[track_caller]
    pub fn enlarge(&self, mebibytes: u32) {
        let size = format!("remount,size={mebibytes}m");
        // The current options name the owner by an ID that only root has in the namespace.
        let status = self
            .namespace
            .command("mount")
            .args(["--options-mode=ignore", "-o", &size, "data"])
            .status()
            .expect("runs");
        assert!(status.success());
    }

    /// Fills what is left of the disk, until it is made larger.
    #[track_caller]
    pub fn fill_up(&self) {
        let filler = ["if=/dev/zero", "of=data/filler", "bs=4k", "status=none"];
        let status =
            self.namespace.command("dd").args(filler).stderr(Stdio::null()).status().expect("runs");
        assert!(!status.success(), "the disk did not fill up");
    }

    /// The same, but for so many KiB.
    #[track_caller]
    pub fn fill_up_but(&self, kibibytes: u32) {
        self.fill_up();
        let less = format!("--size=-{kibibytes}K");
        let status = self.namespace.command("truncate").args([&less, "data/filler"]).status();
        assert!(status.expect("runs").success());
    }

    /// Starts a node on the disk.
    #[track_caller]
    pub fn start_node(&self, more: &[&str]) -> Node {
        let mut command = serve(self.namespace.command(program("breccia")), more);
        command.args(["--peer", "127.0.0.1:0", "--log", "warn"]);
        Node::launch(&self.folder, command)
    }
}
