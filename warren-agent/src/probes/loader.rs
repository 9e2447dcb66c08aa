//! Loads the programs into the kernel, or opens those that are there already.

use std::{
    fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::{Path, PathBuf},
    time::Duration,
};

use aya::{
    Btf, Ebpf, EbpfLoader,
    maps::Array,
    programs::{BtfTracePoint, CgroupAttachMode, CgroupSkb, CgroupSkbAttachType, ProgramError, links::FdLink},
};
use warren_agent_ebpf::abi::{self, COUNTS, Config, Meta, RUNTIMES};

use super::{
    Error, OBJECT,
    bpffs::{create_dir, lock, mount_bpffs},
    maps::{self, Maps},
    migrate,
    offsets::Kernel,
};
use crate::host::HostPaths;

/// Maximum number of DNS ports; the programs compare a packet's ports with this many.
pub const MAX_DNS_PORTS: usize = 4;
/// Maximum number of services or workloads for which the maps have room.
pub const MAX_WORKLOADS: usize = 1000;

/// Settings of the probes.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory where maps, programs and attachments are pinned. It must be on bpffs, which is mounted if necessary.
    pub pin_dir: PathBuf,
    /// Cgroup whose sockets' DNS queries are timed, relative to the cgroup2 mount; `/` is the whole host.
    pub dns_cgroup: PathBuf,
    /// Where the host's cgroups are.
    pub host: HostPaths,
    /// Whether to count only containers that were registered beforehand, instead of all that a known runtime creates.
    pub registered_only: bool,
    /// Time after which a DNS query counts as unanswered.
    pub dns_timeout: Duration,
    /// Failed DNS queries and those slower than this are reported as single events. Zero disables both.
    pub dns_slow: Duration,
    /// Ports treated as DNS; only the first [`MAX_DNS_PORTS`] are used.
    pub dns_ports: Vec<u16>,
    /// Maximum number of services or workloads that are measured one by one, up to [`MAX_WORKLOADS`].
    pub max_workloads: usize,
}

/// What a program is attached to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Hook {
    Tracepoint(&'static str),
    Skb(CgroupSkbAttachType),
}

/// A program, the probe that it belongs to, and what it is attached to.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// Name of its function in the object, and the last part of its pins' names.
    pub name: &'static str,
    /// `lifecycle` or `dns`.
    pub probe: &'static str,
    pub(super) hook: Hook,
}

const fn tracepoint(name: &'static str, tracepoint: &'static str) -> Program {
    Program { name, probe: "lifecycle", hook: Hook::Tracepoint(tracepoint) }
}

/// All programs.
pub const PROGRAMS: [Program; 11] = [
    tracepoint("on_exec", "sched_process_exec"),
    tracepoint("on_exit", "sched_process_exit"),
    tracepoint("on_signal", "signal_generate"),
    tracepoint("on_oom", "mark_victim"),
    tracepoint("on_cgroup_mkdir", "cgroup_mkdir"),
    tracepoint("on_cgroup_attach", "cgroup_attach_task"),
    tracepoint("on_cgroup_populated", "cgroup_notify_populated"),
    tracepoint("on_cgroup_rmdir", "cgroup_rmdir"),
    tracepoint("on_socket_state", "inet_sock_set_state"),
    Program { name: "dns_egress", probe: "dns", hook: Hook::Skb(CgroupSkbAttachType::Egress) },
    Program { name: "dns_ingress", probe: "dns", hook: Hook::Skb(CgroupSkbAttachType::Ingress) },
];

impl Maps {
    /// Opens the probes that are in the kernel already, or loads them.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the new programs cannot be loaded, existing ones stay attached.
    pub fn open(options: &Options) -> Result<Self, Error> {
        if OBJECT.is_empty() {
            return Err(Error::NotBuilt);
        }
        mount_bpffs(&options.pin_dir)?;
        create_dir(&options.pin_dir)?;
        let lock = lock(&options.pin_dir)?;
        let directory = migrate::directory(&options.pin_dir, abi::HASH);

        let kernel = Kernel::running()?;
        let cgroup = cgroup_directory(options)?;
        let config = config(options, &kernel);
        let programs = fingerprint(&config, &cgroup);
        let newest = migrate::newest(&options.pin_dir);
        let other = newest.as_ref().filter(|(path, _)| *path != directory);
        if other.is_some() || !is_current(&directory, programs) {
            let probes = Probes { kernel: &kernel, config: &config, cgroup: &cgroup, programs };
            match other {
                Some((before, meta)) => probes.replace(before, meta, &directory)?,
                None => probes.install(&directory)?,
            }
            release_memory();
        }
        migrate::remove_others(&options.pin_dir, &directory);
        Self::from_pins(&directory, lock)
    }

    /// Opens the probes that [`Maps::open`] has loaded, which takes fewer privileges.
    ///
    /// # Errors
    ///
    /// When they are not there.
    pub fn loaded(pin_dir: &Path) -> Result<Self, Error> {
        Self::from_pins(&migrate::directory(pin_dir, abi::HASH), lock(pin_dir)?)
    }

    /// Detaches the probes under `pin_dir` and deletes their counts.
    ///
    /// # Errors
    ///
    /// When the pins cannot be removed.
    pub fn remove(pin_dir: &Path) -> Result<(), Error> {
        for layout in migrate::layouts(pin_dir) {
            migrate::remove(&layout)?;
        }
        // It stays if others have pins there, or if it is the mount point of bpffs.
        let _ = fs::remove_dir(pin_dir);
        Ok(())
    }
}

/// Prefixes of the names of pins: of attachments, which keep programs attached, and of the programs.
const LINK: &str = "link_";
const PROGRAM: &str = "program_";

pub(super) fn link_pin(directory: &Path, program: &str) -> PathBuf {
    directory.join(format!("{LINK}{program}"))
}

pub(super) fn program_pin(directory: &Path, program: &str) -> PathBuf {
    directory.join(format!("{PROGRAM}{program}"))
}

/// Returns the directory of the cgroup to attach to. Creates it if necessary: the parent of containers' cgroups may not
/// exist yet.
fn cgroup_directory(options: &Options) -> Result<PathBuf, Error> {
    let host = &options.host;
    let mount = host.cgroup2().ok_or_else(|| Error::NoCgroup2(host.expected_cgroups().to_owned()))?;
    let relative = options.dns_cgroup.strip_prefix("/").unwrap_or(&options.dns_cgroup);
    let directory = mount.join(relative);
    if !options.registered_only && !directory.exists() {
        tracing::warn!(cgroup = %directory.display(), "--dns-cgroup does not exist: it is created, and has no processes yet");
    }
    fs::create_dir_all(&directory).map_err(|source| Error::Cgroup {
        action: "creating",
        path: directory.clone(),
        source,
    })?;
    Ok(directory)
}

fn config(options: &Options, kernel: &Kernel) -> Config {
    let mut dns_ports = [0; MAX_DNS_PORTS];
    for (slot, port) in dns_ports.iter_mut().zip(&options.dns_ports) {
        *slot = port.to_be();
    }
    let ns = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    Config {
        dns_slow_ns: ns(options.dns_slow),
        dns_timeout_ns: ns(options.dns_timeout),
        dns_ports,
        registered_only: options.registered_only.into(),
        oom_argument_is_pid: kernel.oom_argument_is_pid.into(),
    }
}

/// Returns a hash of the programs and their settings, to detect whether those in the kernel are current. It is stable
/// within a build, and another build is reason enough to reload them.
fn fingerprint(config: &Config, cgroup: &Path) -> u64 {
    let mut hasher = DefaultHasher::new();
    OBJECT.hash(&mut hasher);
    format!("{config:?}").hash(&mut hasher);
    // A cgroup that was removed and created again has another inode, and nothing is attached to it.
    let inode = fs::metadata(cgroup).map(|metadata| std::os::unix::fs::MetadataExt::ino(&metadata)).unwrap_or(0);
    (cgroup, inode).hash(&mut hasher);
    hasher.finish().max(1)
}

fn new_epoch() -> u64 {
    rand::random::<u64>().max(1)
}

fn is_current(directory: &Path, programs: u64) -> bool {
    let pinned = PROGRAMS.iter().all(|program| link_pin(directory, program.name).exists());
    pinned && maps::read_meta(directory).is_ok_and(|meta| meta.programs == programs)
}

/// Detaches all programs by removing their pins. The maps stay.
fn detach(directory: &Path) {
    // By prefix, because programs of another version may have other names.
    let is_program = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        name.to_str().is_some_and(|name| name.starts_with(LINK) || name.starts_with(PROGRAM))
    };
    for pin in fs::read_dir(directory).into_iter().flatten().flatten().filter(is_program) {
        // If a pin cannot be removed, the next step fails and reports its path.
        let _ = fs::remove_file(pin.path());
    }
}

/// The programs to load, and their settings.
struct Probes<'a> {
    kernel: &'a Kernel,
    config: &'a Config,
    cgroup: &'a Path,
    /// See [`fingerprint`].
    programs: u64,
}

impl Probes<'_> {
    /// Loads the programs and attaches them in place of the existing ones of the same layout. Existing maps are kept.
    fn install(&self, directory: &Path) -> Result<(), Error> {
        let before = maps::read_meta(directory).ok().filter(|meta| meta.epoch != 0);
        let before = before.unwrap_or_else(|| Meta { epoch: new_epoch(), ..Meta::default() });
        create_dir(directory)?;
        let mut ebpf = self.load(directory)?;
        // Detach the previous programs only after the verifier has accepted all new ones. Events are missed in the
        // milliseconds until the new ones are attached; attaching those first would count events twice.
        detach(directory);
        self.attach(&mut ebpf, directory)?;
        maps::make_room_for_overflow(directory)?;
        maps::add_records(directory)?;
        let generation = before.generation.max(1);
        maps::write_meta(directory, Meta { programs: self.programs, generation, counts: COUNTS, ..before })
    }

    /// Loads the programs and attaches them in place of those of another layout, whose counts are copied.
    fn replace(&self, other: &Path, meta: &Meta, directory: &Path) -> Result<(), Error> {
        tracing::info!(from = %other.display(), "replacing the probes of another version, and taking over what they counted");
        let unfinished = migrate::unfinished(directory);
        migrate::remove(&unfinished)?;
        create_dir(&unfinished)?;
        let mut ebpf = self.load(&unfinished)?;
        detach(other);
        maps::make_room_for_overflow(&unfinished)?;
        // Keep the epoch if the counts were copied. A new epoch tells managers and collectors that counting began at
        // zero, so they would add the copied counts to those that they have already.
        let is_continued = migrate::take_over(other, meta, &unfinished)?;
        let epoch = if is_continued { meta.epoch } else { new_epoch() };
        maps::add_records(&unfinished)?;
        // The fingerprint `programs` is 0 for now: if this agent is killed before it has attached the programs, the
        // next one does.
        let meta = Meta { epoch, programs: 0, generation: meta.generation + 1, counts: COUNTS };
        maps::write_meta(&unfinished, meta)?;
        migrate::finish(&unfinished, directory)?;
        // Attach only now: the counts are where the next agent looks for them, even if this one is killed.
        self.attach(&mut ebpf, directory)?;
        maps::write_meta(directory, Meta { programs: self.programs, ..meta })
    }

    /// Loads the programs with the maps that are pinned in a directory. Maps that are missing are created there.
    fn load(&self, directory: &Path) -> Result<Ebpf, Error> {
        let pins: Vec<PathBuf> = maps::NAMES.iter().map(|name| directory.join(name)).collect();
        // Parsed only once, because it is several megabytes.
        let btf = Btf::from_sys_fs().map_err(|error| Error::Btf(error.to_string()))?;
        let mut loader = EbpfLoader::new();
        loader.btf(Some(&btf));
        loader.override_global("OFFSETS", &self.kernel.offsets, true);
        loader.override_global("CONFIG", self.config, true);
        for (name, pin) in maps::NAMES.iter().zip(&pins) {
            loader.map_pin_path(name, pin.as_path());
        }
        let mut ebpf = loader.load(OBJECT).map_err(Box::new)?;
        drop(loader);
        name_runtimes(&mut ebpf)?;
        for program in PROGRAMS {
            load(&mut ebpf, program, &btf)?;
        }
        Ok(ebpf)
    }

    /// Attaches all loaded programs, or none if one fails.
    fn attach(&self, ebpf: &mut Ebpf, directory: &Path) -> Result<(), Error> {
        let attached = PROGRAMS.into_iter().try_for_each(|program| {
            let link = attach(ebpf, program, self.cgroup, directory)?;
            let pin = link_pin(directory, program.name);
            // The pin keeps the program attached; the handle is not needed.
            link.pin(&pin).map(drop).map_err(|error| Error::Pin { path: pin, source: error.into() })
        });
        attached.inspect_err(|_| detach(directory))
    }
}

fn name_runtimes(ebpf: &mut Ebpf) -> Result<(), Error> {
    let failed = |source| Error::Map { map: "RUNTIMES", source };
    let map = ebpf.map_mut("RUNTIMES").ok_or(Error::Btf("the object has no map RUNTIMES".to_owned()))?;
    let mut runtimes: Array<_, u64> = map.try_into().map_err(failed)?;
    for (index, name) in (0..).zip(RUNTIMES) {
        let mut bytes = [0; 8];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        runtimes.set(index, u64::from_ne_bytes(bytes), 0).map_err(failed)?;
    }
    Ok(())
}

fn found(ebpf: &mut Ebpf, program: Program) -> Result<&mut aya::programs::Program, Error> {
    let missing = || Error::Btf(format!("the object has no program {}", program.name));
    ebpf.program_mut(program.name).ok_or_else(missing)
}

fn failed(program: Program) -> impl Fn(ProgramError) -> Error {
    move |source| Error::Program { program: program.name, source: Box::new(source) }
}

fn load(ebpf: &mut Ebpf, program: Program, btf: &Btf) -> Result<(), Error> {
    let found = found(ebpf, program)?;
    match program.hook {
        Hook::Tracepoint(tracepoint) => {
            let loaded: Result<&mut BtfTracePoint, _> = found.try_into();
            loaded.and_then(|loaded| loaded.load(tracepoint, btf)).map_err(failed(program))
        }
        Hook::Skb(_) => {
            let loaded: Result<&mut CgroupSkb, _> = found.try_into();
            loaded.and_then(CgroupSkb::load).map_err(failed(program))
        }
    }
}

fn attach(ebpf: &mut Ebpf, program: Program, cgroup: &Path, pins: &Path) -> Result<FdLink, Error> {
    let failed = failed(program);
    let pin = program_pin(pins, program.name);
    let pinning = |error: aya::pin::PinError| Error::Pin { path: pin.clone(), source: error.into() };
    let found = found(ebpf, program)?;
    match program.hook {
        Hook::Tracepoint(_) => {
            let loaded: &mut BtfTracePoint = found.try_into().map_err(&failed)?;
            loaded.pin(&pin).map_err(pinning)?;
            let id = loaded.attach().map_err(&failed)?;
            Ok(loaded.take_link(id).map_err(&failed)?.into())
        }
        Hook::Skb(direction) => {
            let loaded: &mut CgroupSkb = found.try_into().map_err(&failed)?;
            loaded.pin(&pin).map_err(pinning)?;
            let directory = fs::File::open(cgroup).map_err(|source| Error::Cgroup {
                action: "opening",
                path: cgroup.into(),
                source,
            })?;
            // With a BPF link, aya's `Single` is the kernel's "multi" mode: other programs may be attached too.
            let id = loaded.attach(directory, direction, CgroupAttachMode::Single).map_err(&failed)?;
            let link = loaded.take_link(id).map_err(&failed)?;
            link.try_into().map_err(|error: aya::programs::links::LinkError| Error::Pin {
                path: link_pin(pins, program.name),
                source: error.into(),
            })
        }
    }
}

/// Returns memory to the system after the kernel's BTF was parsed, which takes more than the agent needs afterwards.
fn release_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes no pointers and may be called at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}
