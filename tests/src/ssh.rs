use std::{env, fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command};

use crate::{
    process::find,
    world::{World, run},
};

/// The computer of the user `ada`, whose `ssh` has a key of its own and trusts each new host.
#[derive(Debug)]
pub struct SshClient {
    home: PathBuf,
}

impl SshClient {
    /// Creates its files in the world's directory.
    #[must_use]
    pub fn new(world: &World) -> Self {
        let home = world.path("ada");
        let (directory, wrapper) = (home.display(), home.join("ssh"));
        // ssh would take its files from the home in /etc/passwd.
        let script = format!(
            "#!/bin/sh\necho \"$*\" >>{directory}/arguments\nexec {} -F none -i {directory}/key -o LogLevel=error \
             -o UserKnownHostsFile={directory}/known -o StrictHostKeyChecking=accept-new \"$@\"\n",
            find("ssh").display()
        );
        fs::create_dir(&home).and_then(|()| fs::write(&wrapper, script)).expect("writable");
        fs::set_permissions(wrapper, fs::Permissions::from_mode(0o755)).expect("writable");
        let _ = run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &format!("{directory}/key")]).succeeded();
        Self { home }
    }

    /// Returns its line for `authorized_keys`.
    #[must_use]
    pub fn public_key(&self) -> String {
        fs::read_to_string(self.home.join("key.pub")).expect("a key")
    }

    /// Returns the arguments of each `ssh` so far.
    #[must_use]
    pub fn arguments(&self) -> String {
        fs::read_to_string(self.home.join("arguments")).unwrap_or_default()
    }

    /// Returns `warren`, as she runs it.
    #[must_use]
    pub fn warren(&self) -> Command {
        let mut warren = World::binary("warren");
        warren.env("PATH", format!("{}:{}", self.home.display(), env::var("PATH").expect("a path")));
        warren.env("WARREN_IDENTITY", self.home.join("identity")).env("USER", "ada");
        warren
    }
}
