//! Attaches programs in place of their predecessors, so that there is no moment without one.
//!
//! The pin of a link is named after its program and after what cannot be changed in it: the build of a tracepoint's
//! program, or the cgroup. A link that has the wanted name is kept, and a cgroup's link gets the new program atomically.

use std::{
    ffi::CString,
    fs, io,
    os::{
        fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
};

use aya::{
    Btf, Ebpf,
    programs::{CgroupAttachMode, Program as Loaded, ProgramError, links::FdLink},
};

use super::{
    Error,
    probe::{Hook, Program},
};

/// Prefixes of the names of pins, in all versions: of links, which keep programs attached, and of the programs.
const LINK: &str = "link_";
const PROGRAM: &str = "program_";

/// The links of one build with one cgroup.
pub(super) struct Links<'a> {
    pub(super) directory: &'a Path,
    pub(super) build: u64,
    pub(super) cgroup: &'a fs::File,
    pub(super) cgroup_id: u64,
}

impl Links<'_> {
    fn link_pin(&self, program: Program) -> Option<PathBuf> {
        let fixed = match program.hook {
            Hook::Tracepoint(_) => self.build,
            Hook::Skb(_) | Hook::SockOps => self.cgroup_id,
            Hook::Classifier => return None,
        };
        Some(self.directory.join(format!("{LINK}{}-{fixed:x}", program.name)))
    }

    /// Pins and attaches a loaded program.
    pub(super) fn attach(&self, ebpf: &mut Ebpf, program: Program) -> Result<(), Error> {
        let (pin, link_pin) = (program_pin(self.directory, program.name), self.link_pin(program));
        let is_linked = link_pin.as_ref().is_some_and(|link| link.exists());
        let is_tracepoint = matches!(program.hook, Hook::Tracepoint(_));
        if is_linked && is_tracepoint && pin.exists() {
            return Ok(());
        }
        let loaded = find(ebpf, program)?;
        // If it cannot be removed, pinning fails.
        let _ = fs::remove_file(&pin);
        loaded.pin(&pin).map_err(|error| Error::Pin { path: pin, source: error.into() })?;
        match link_pin {
            Some(path) if !is_linked => {
                let link = self.link(loaded, program.hook).map_err(failed(program))?;
                // The pin keeps the program attached; the handle is not needed.
                link.pin(&path).map(drop).map_err(|error| Error::Pin { path, source: error.into() })
            }
            Some(path) if !is_tracepoint => {
                let new = loaded.fd().map_err(failed(program))?;
                update(&path, new).map_err(|error| Error::Pin { path, source: error.into() })
            }
            _ => Ok(()),
        }
    }

    fn link(&self, loaded: &mut Loaded, hook: Hook) -> Result<FdLink, ProgramError> {
        // With a BPF link, aya's `Single` is the kernel's "multi" mode: other programs may be attached too.
        let mode = CgroupAttachMode::Single;
        match (loaded, hook) {
            (Loaded::BtfTracePoint(program), _) => {
                let id = program.attach()?;
                Ok(program.take_link(id)?.into())
            }
            (Loaded::CgroupSkb(program), Hook::Skb(direction)) => {
                let id = program.attach(self.cgroup, direction, mode)?;
                Ok(FdLink::try_from(program.take_link(id)?).map_err(io::Error::other)?)
            }
            (Loaded::SockOps(program), _) => {
                let id = program.attach(self.cgroup, mode)?;
                Ok(FdLink::try_from(program.take_link(id)?).map_err(io::Error::other)?)
            }
            _ => Err(ProgramError::UnexpectedProgramType),
        }
    }

    /// Detaches everything but these programs of this build.
    pub(super) fn retain(&self, programs: impl Iterator<Item = Program>) {
        let pins = programs.flat_map(|it| self.link_pin(it).into_iter().chain([program_pin(self.directory, it.name)]));
        detach(self.directory, &pins.collect::<Vec<_>>());
    }
}

/// Has the kernel verify and load a program.
pub(super) fn load(ebpf: &mut Ebpf, program: Program, btf: &Btf) -> Result<(), Error> {
    match (find(ebpf, program)?, program.hook) {
        (Loaded::BtfTracePoint(found), Hook::Tracepoint(tracepoint)) => found.load(tracepoint, btf),
        (Loaded::CgroupSkb(found), Hook::Skb(_)) => found.load(),
        (Loaded::SockOps(found), Hook::SockOps) => found.load(),
        (Loaded::SchedClassifier(found), Hook::Classifier) => found.load(),
        _ => Err(ProgramError::UnexpectedProgramType),
    }
    .map_err(failed(program))
}

pub(super) fn program_pin(directory: &Path, program: &str) -> PathBuf {
    directory.join(format!("{PROGRAM}{program}"))
}

/// Whether all of these programs are in place.
pub(super) fn are_up(directory: &Path, programs: &[Program]) -> bool {
    let links = pin_names(directory, LINK);
    programs.iter().all(|program| match program.hook {
        Hook::Classifier => program_pin(directory, program.name).exists(),
        _ => links.iter().any(|link| link[LINK.len()..].split('-').next() == Some(program.name)),
    })
}

/// Detaches the programs of any version by removing their pins, except for `kept`. The maps stay.
pub(super) fn detach(directory: &Path, kept: &[PathBuf]) {
    let names = [LINK, PROGRAM].into_iter().flat_map(|prefix| pin_names(directory, prefix));
    for pin in names.map(|name| directory.join(name)).filter(|pin| !kept.contains(pin)) {
        // The kernel releases a link some milliseconds after its pin. Only a cgroup's can be detached at once.
        let _ = open(&pin).and_then(|link| bpf(BPF_LINK_DETACH, &[link.as_raw_fd()]));
        if let Err(error) = fs::remove_file(&pin) {
            tracing::warn!(pin = %pin.display(), %error, "an eBPF program could not be detached");
        }
    }
}

fn pin_names(directory: &Path, prefix: &str) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| name.starts_with(prefix)).collect()
}

fn find(ebpf: &mut Ebpf, program: Program) -> Result<&mut Loaded, Error> {
    ebpf.program_mut(program.name).ok_or_else(|| Error::Btf(format!("the object has no program {}", program.name)))
}

fn failed(program: Program) -> impl Fn(ProgramError) -> Error {
    move |source| Error::Program { program: program.name, source: Box::new(source) }
}

// Commands of bpf(2). aya can neither update nor detach a cgroup's pinned link.
const BPF_OBJ_GET: libc::c_long = 7;
const BPF_LINK_UPDATE: libc::c_long = 29;
const BPF_LINK_DETACH: libc::c_long = 34;

/// Exchanges the program of a pinned link.
fn update(pin: &Path, program: impl AsFd) -> io::Result<()> {
    let link = open(pin)?;
    bpf(BPF_LINK_UPDATE, &[link.as_raw_fd(), program.as_fd().as_raw_fd()]).map(drop)
}

fn open(pin: &Path) -> io::Result<OwnedFd> {
    let path = CString::new(pin.as_os_str().as_bytes())?;
    let fd = bpf(BPF_OBJ_GET, &[path.as_ptr() as u64])?;
    // SAFETY: the kernel has just opened it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Runs one of the commands above with the first fields of its attributes; the kernel takes the rest as zeros.
fn bpf<T>(command: libc::c_long, attributes: &[T]) -> io::Result<i32> {
    // SAFETY: these commands only read memory.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_ptr(), size_of_val(attributes)) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) }
}
