//! What is mounted into containers: volumes, directories of the node, tmpfs, secrets and configs.

use warren_proto::v1::{self, MountType};

use super::file_mode::FileMode;
use crate::{
    invalid::Invalid,
    parse,
    shape::{Irregular, keywords, shape},
    values::{Bytes, FromWords},
};

shape! {
    pub(crate) struct VolumeMount for v1::Mount {
        /// Name of a volume, or an absolute path on the node.
        source: String => source,
        /// Path in the container.
        target: String => target,
        read_only: Option<bool> => read_only,
        /// Whether a directory is created if the node has nothing at this path.
        create_source: Option<bool> => create_source,
        /// Digest of files that `warren compose up` has pushed. The source is then their path in the project.
        digest: Option<String> => digest,
        /// Whether a volume starts without the image's files.
        no_copy: Option<bool> => no_copy,
    }
}

shape! {
    pub(crate) struct Tmpfs for v1::Mount {
        /// Path in the container.
        target: String => target,
        /// Like `64M`. Default: half of the node's memory.
        size: Option<Bytes> => size_bytes,
        /// Instead of `size`: a percentage of the node's memory.
        size_percent: Option<u32> => size_percent,
        /// ID of its owner. Default: 0.
        uid: Option<u32> => uid,
        gid: Option<u32> => gid,
        /// Permission bits in octal. Default: 1777.
        mode: Option<FileMode> => mode,
        /// Whether programs on it can be run.
        executable: Option<bool> => executable,
        read_only: Option<bool> => read_only,
    }
}

shape! {
    pub(super) struct SecretMount for v1::SecretMount, Irregular {
        /// Name of the secret or config.
        source: String => source,
        /// File name or absolute path. Default: the source.
        target: Option<String> => target,
        /// Permission bits in octal. Default: 0400 for a secret, 0444 for a config.
        mode: Option<FileMode> => mode,
        /// Name or ID of the file's owner. Default: the container's user.
        uid | "user": Option<String> => user,
        gid | "group": Option<String> => group,
        /// What a new value does to running containers. Default: `restart`.
        on_update: Option<OnUpdate> => on_update,
        /// For `onUpdate: signal`. Default: HUP.
        signal: Option<String> => signal,
        /// Environment variable for the value, instead of a file.
        env: Option<String> => env,
        /// Number of an earlier value, as a rollback sets it. Default: the current value.
        version: Option<u32> => version,
        /// Whether a config is written into the container's own files, instead of being mounted read-only.
        copy: Option<bool> => copy,
    }
}

keywords! { enum OnUpdate for v1::OnUpdate, default Restart { None = "none", Signal = "signal", Restart = "restart" } }

/// Short form: `data:/data:ro`, `/srv/files:/files`, or the syntax of `--mount`.
impl FromWords for VolumeMount {
    type Parsed = v1::Mount;
    const EXPECTED: &str = "a map with source, target and readOnly, or SOURCE:TARGET[:ro]";

    fn from_words(words: &str) -> Result<v1::Mount, String> {
        let mount = parse::mount(words)?;
        match mount.r#type() {
            MountType::Tmpfs => Err("a tmpfs belongs under tmpfs, not under volumes".to_owned()),
            // The type is later derived from the source: this path would silently become a bind mount.
            MountType::Volume if mount.source.starts_with('/') => Err(format!(
                "{:?} is not a volume's name; to mount a directory of the node, use type=bind",
                mount.source
            )),
            _ => Ok(v1::Mount { size_bytes: 0, mode: 0, ..mount }),
        }
    }
}

/// Short form: `/tmp` or `/tmp:size=64M,mode=1777`.
impl FromWords for Tmpfs {
    type Parsed = v1::Mount;
    const EXPECTED: &str = "a map with target, size and mode, or TARGET[:size=64M,mode=1777]";

    fn from_words(words: &str) -> Result<v1::Mount, String> {
        let (target, options) = words.split_once(':').unwrap_or((words, ""));
        let mut tmpfs = v1::Mount { target: target.to_owned(), ..Default::default() };
        for option in options.split(',').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("size", size)) => tmpfs.size_bytes = parse::memory(size)?,
                Some(("mode", mode)) => tmpfs.mode = FileMode::octal(mode)?.0,
                _ => return Err(format!("{option:?} is not an option of a tmpfs: use size or mode")),
            }
        }
        Ok(tmpfs)
    }
}

/// Short form: the syntax of `--secret`.
impl FromWords for SecretMount {
    type Parsed = v1::SecretMount;
    const EXPECTED: &str =
        "a name, or a map with source, target, mode, uid, gid, onUpdate and signal, or with source and env";
    const TAKES_ANY_SCALAR: bool = false;

    fn from_words(words: &str) -> Result<v1::SecretMount, String> {
        parse::secret(words)
    }
}

impl Irregular for SecretMount {
    fn read_rest(&self, _: &mut v1::SecretMount) -> Result<(), Invalid> {
        if self.env.as_deref() == Some("") { Err(Invalid::new(".env", "names no variable")) } else { Ok(()) }
    }

    fn write_rest(&mut self, mount: v1::SecretMount) {
        for (owner, id) in [(&mut self.uid, mount.uid), (&mut self.gid, mount.gid)] {
            *owner = owner.take().or_else(|| (id != 0).then(|| id.to_string()));
        }
    }
}
