//! Loads the programs into the kernel, or opens those that are there already.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use aya::{Btf, Ebpf, EbpfLoader, VerifierLogLevel};
use warren_agent_ebpf::abi::{self, COUNTS, Config, Meta, PAUSED, group};

use super::{
    Error, MAX_DNS_PORTS, OBJECT, Options,
    bpffs::{create_dir, lock, mount_bpffs},
    catalog::{self, PROBES},
    links::{self, Links},
    maps::{self, Control, Maps, Written},
    migrate, monotonic_now,
    offsets::{self, Kernel},
    probe::{Constant, Hook},
    survivors::{Survivor, Survivors},
};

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

        let mut loader = Loader::new(options)?;
        match migrate::newest(&options.pin_dir).filter(|(path, _)| *path != directory) {
            Some((other, meta)) => loader.replace(&other, &meta, &directory)?,
            None if loader.is_current(&directory) => {}
            None => loader.install(&directory)?,
        }
        // Parsing the kernel's BTF takes more memory than the agent needs afterwards.
        warren_agent_host::allocator::release_memory();
        migrate::remove_others(&options.pin_dir, &directory);
        Self::from_pins(&directory, options, loader.probes.into_failures(), lock)
    }

    /// Opens the probes that [`Maps::open`] has loaded, which takes fewer privileges.
    ///
    /// # Errors
    ///
    /// When they are not there.
    pub fn loaded(options: &Options) -> Result<Self, Error> {
        Self::from_pins(&migrate::directory(&options.pin_dir, abi::HASH), options, Vec::new(), lock(&options.pin_dir)?)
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

fn config(options: &Options, kernel: &Kernel, build: u64) -> Config {
    let mut dns_ports = [0; MAX_DNS_PORTS];
    for (slot, port) in dns_ports.iter_mut().zip(&options.dns_ports) {
        *slot = port.to_be();
    }
    let ns = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    Config {
        build,
        dns_slow_ns: ns(options.dns_slow),
        dns_timeout_ns: ns(options.dns_timeout),
        dns_ports,
        registered_only: options.registered_only.into(),
        oom_argument_is_pid: kernel.oom_argument_is_pid.into(),
        dns_names: options.signals.dns_names.into(),
        tcp_connections: options.signals.tcp_connections.into(),
    }
}

/// Returns a hash that is neither 0 nor [`PAUSED`]. It is stable within a build of the agent, and another build is
/// reason enough to reload the programs.
fn fingerprint(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish().clamp(1, PAUSED - 1)
}

fn new_epoch() -> u64 {
    rand::random::<u64>().max(1)
}

/// The programs to load, and their settings.
struct Loader {
    probes: Survivors,
    constants: Vec<Constant>,
    cgroup: fs::File,
    /// A cgroup that was removed and created again has another id, and nothing is attached to it.
    cgroup_id: u64,
    dns_timeout: Duration,
    /// Fingerprint of the tracepoint programs and what they read. They stay attached when other settings change.
    build: u64,
    /// Fingerprint of all programs and settings.
    programs: u64,
}

impl Loader {
    fn new(options: &Options) -> Result<Self, Error> {
        let btf = offsets::kernel_btf()?;
        let kernel = Kernel::from_btf(&btf)?;
        let path = cgroup_directory(options)?;
        let opened = fs::File::open(&path).and_then(|cgroup| Ok((cgroup.metadata()?.ino(), cgroup)));
        let (cgroup_id, cgroup) = opened.map_err(|source| Error::Cgroup { action: "opening", path, source })?;

        let mut probes = Survivors::new(catalog::enabled(options));
        let mut constants = vec![Constant::new("OFFSETS", &kernel.offsets)];
        let mut build = fingerprint((OBJECT, options.registered_only));
        // Disabled probes too, so that enabling one leaves the others alone.
        for probe in &PROBES {
            let own =
                (probe.constants)(&btf, options).or_else(|error| probes.fail(probe, error).map(|()| Vec::new()))?;
            if probe.all_programs().any(|program| matches!(program.hook, Hook::Tracepoint(_))) {
                build = fingerprint((build, &own));
            }
            constants.extend(own);
        }
        constants.push(Constant::new("CONFIG", &config(options, &kernel, build)));
        let programs = fingerprint((&constants, options.signals, cgroup_id));
        Ok(Self { probes, constants, cgroup, cgroup_id, dns_timeout: options.dns_timeout, build, programs })
    }

    fn is_current(&self, directory: &Path) -> bool {
        let mut wanted = self.probes.working().flat_map(|survivor| survivor.probe.itself_and_parts());
        wanted.all(|(_, programs)| links::are_up(directory, programs))
            && maps::read_meta(directory).is_ok_and(|meta| meta.programs == self.programs)
    }

    /// Loads the programs and attaches them in place of the existing ones of the same layout. Existing maps are kept.
    fn install(&mut self, directory: &Path) -> Result<(), Error> {
        let before = maps::read_meta(directory).ok().filter(|meta| meta.epoch != 0);
        let before = before.unwrap_or_else(|| Meta { epoch: new_epoch(), ..Meta::default() });
        create_dir(directory)?;
        let mut ebpf = self.load(directory)?;
        // Without a fingerprint until all is done: if this agent is killed, the next one loads the programs again.
        let meta = Meta { programs: 0, generation: before.generation.max(1), counts: COUNTS, ..before };
        Control::open(directory)?.set_meta(meta)?;
        self.prepare(directory)?;
        self.attach(&mut ebpf, directory)?;
        self.hand_over(directory, meta)
    }

    /// Loads the programs and attaches them in place of those of another layout, whose counts are copied. Meanwhile the
    /// new programs are paused, and count the events that they miss.
    fn replace(&mut self, other: &Path, meta: &Meta, directory: &Path) -> Result<(), Error> {
        tracing::info!(from = %other.display(), "replacing the probes of another version, and taking over what they counted");
        let unfinished = migrate::unfinished(directory);
        migrate::remove(&unfinished)?;
        create_dir(&unfinished)?;
        let mut ebpf = self.load(&unfinished)?;
        let mut control = Control::open(&unfinished)?;
        control.put_on_duty(PAUSED)?;
        migrate::take_over_reloads(other, meta, &unfinished)?;
        self.attach(&mut ebpf, &unfinished)?;
        let paused_at = monotonic_now();
        links::detach(other, &[]);
        // Keep the epoch if the counts were copied. A new epoch tells managers and collectors that counting began at
        // zero, so they would add the copied counts to those that they have already.
        let is_continued = migrate::take_over(other, meta, &unfinished)?;
        let epoch = if is_continued { meta.epoch } else { new_epoch() };
        migrate::abandon_queries(&unfinished, paused_at, self.dns_timeout)?;
        self.prepare(&unfinished)?;
        let meta = Meta { epoch, programs: 0, generation: meta.generation + 1, counts: COUNTS };
        control.set_meta(meta)?;
        migrate::finish(&unfinished, directory)?;
        // Only now: the counts are where the next agent looks for them, even if this one is killed.
        self.hand_over(directory, meta)
    }

    /// Loads the programs with the maps that are pinned in a directory. Maps that are missing are created there.
    fn load(&mut self, directory: &Path) -> Result<Ebpf, Error> {
        // Parsed only once, because it is several megabytes.
        let btf = Btf::from_sys_fs().map_err(|error| Error::Btf(error.to_string()))?;
        let mut loader = EbpfLoader::new();
        loader.btf(Some(&btf));
        // This log still says why a program is refused. One with each instruction takes the kernel up to minutes to write,
        // which would hold up the agent's start.
        loader.verifier_log_level(VerifierLogLevel::STATS);
        for constant in &self.constants {
            loader.override_global(constant.name, constant.bytes.as_slice(), true);
        }
        for pin in catalog::pins() {
            loader.map_pin_path(pin.name, directory.join(pin.name));
        }
        let mut ebpf = loader.load(OBJECT).map_err(Box::new)?;
        maps::make_room_for_overflow(directory)?;
        self.probes.each(|survivor| survivor.load(|program| links::load(&mut ebpf, program, &btf)))?;
        Ok(ebpf)
    }

    /// Inserts the entries that the programs expect.
    fn prepare(&mut self, directory: &Path) -> Result<(), Error> {
        let names = Written::open(directory)?.group_names;
        let groups: Vec<_> = (0..group::FIRST_ASSIGNED).chain(names.keys().flatten()).collect();
        self.probes.each(|Survivor { probe, .. }| {
            (probe.prepare)(directory)?;
            groups.iter().try_for_each(|group| (probe.add_group)(directory, *group))
        })
    }

    /// Attaches the loaded programs, or none if a required one fails.
    fn attach(&mut self, ebpf: &mut Ebpf, directory: &Path) -> Result<(), Error> {
        let links = Links { directory, build: self.build, cgroup: &self.cgroup, cgroup_id: self.cgroup_id };
        let attached = self.probes.each(|survivor| survivor.attach(|program| links.attach(ebpf, program)));
        attached.inspect_err(|_| links::detach(directory, &[]))
    }

    /// Lets the attached programs count, and detaches their predecessors.
    fn hand_over(&self, directory: &Path, meta: Meta) -> Result<(), Error> {
        let mut control = Control::open(directory)?;
        control.put_on_duty(self.build)?;
        let links = Links { directory, build: self.build, cgroup: &self.cgroup, cgroup_id: self.cgroup_id };
        links.retain(self.probes.working().flat_map(Survivor::programs));
        control.set_meta(Meta { programs: self.programs, ..meta })
    }
}
