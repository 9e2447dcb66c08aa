use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::world::run;

/// A small file system in memory that can be filled, and survives a simulated power cut. Unmounted when dropped.
#[derive(Debug)]
pub struct Disk(PathBuf);

impl Disk {
    /// The source in the table of mounts.
    pub(crate) const SOURCE: &str = "test-disk";

    /// Mounts one on a directory, which is created.
    #[must_use]
    pub fn new(path: &Path, megabytes: u32) -> Self {
        fs::create_dir_all(path).expect("writable");
        let options = format!("size={megabytes}m,mode=0700");
        let _ = run("mount", &["-t", "tmpfs", "-o", &options, Self::SOURCE, &path.display().to_string()]).succeeded();
        Self(path.to_owned())
    }

    /// Takes all free space.
    pub fn fill(&self) {
        let _ = run("dd", &["if=/dev/zero", &format!("of={}", self.0.join("ballast").display()), "bs=4k"]);
    }

    /// Undoes [`Self::fill`].
    pub fn free(&self) {
        fs::remove_file(self.0.join("ballast")).expect("it is full");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run("umount", &["-l", &self.0.display().to_string()]);
    }
}
