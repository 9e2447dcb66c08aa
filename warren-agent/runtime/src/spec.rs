//! The OCI runtime spec of a container.

mod devices;
mod process;
mod seccomp;

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
};

use oci_spec::{
    OciSpecError,
    image::Config as ImageConfig,
    runtime::{
        LinuxBuilder, LinuxCpuBuilder, LinuxDevice, LinuxDeviceCgroup, LinuxDeviceCgroupBuilder, LinuxMemoryBuilder,
        LinuxNamespace, LinuxNamespaceBuilder, LinuxNamespaceType, LinuxPidsBuilder, LinuxResources,
        LinuxResourcesBuilder, Mount, MountBuilder, RootBuilder, Spec, SpecBuilder, get_default_maskedpaths,
        get_default_mounts, get_default_readonly_paths,
    },
};
use warren_agent_host::cgroup;
use warren_proto::v1;
use warren_spec::{Controller, Controllers, NotAllowed, Policy};

use super::{Error, VolumePath, users::Identity};
pub(super) use process::{capabilities, last_of_each_name, with_same_env};

/// Length of a CPU period, in microseconds: the kernel's default.
const CPU_PERIOD: u64 = 100_000;
/// The CPU weight of a container without a reservation, and the highest one: `cpu.shares` of cgroup v1, and
/// `cpu.weight` of v2.
const SHARES: Weights = Weights { default: 1024, max: 262_144 };
const WEIGHT: Weights = Weights { default: 100, max: 10_000 };
/// Path of the init program in containers that use one.
const INIT: &str = "/run/warren/init";
/// Paths in containers: of [`ContainerOptions::helper`], and of the values of secret environment variables.
pub(super) const ENV: &str = "/run/warren/env";
pub(super) const ENV_VALUES: &str = "/run/warren/env.values";

/// Options of a container, apart from its image.
#[derive(Clone, Debug, Default)]
pub struct ContainerOptions {
    /// The container's id.
    pub id: String,
    /// The container spec of its service.
    pub spec: v1::ContainerSpec,
    /// Its resource limits and reservations.
    pub resources: v1::Resources,
    /// Parent of its cgroup.
    pub cgroup_parent: PathBuf,
    /// The node's init program, for containers with `init`.
    pub init: Option<PathBuf>,
    /// Its network namespace.
    pub network: NetworkNamespace,
    /// Files of the node, and their paths in the container.
    pub files: Vec<(PathBuf, &'static str)>,
    /// Files and directories with secrets and configs, and their paths in the container.
    pub secrets: Vec<(PathBuf, String)>,
    /// Its copies of project files on the node, by their path in the container.
    pub copies: BTreeMap<String, PathBuf>,
    /// The program that sets secret environment variables or opens standard input before a command runs.
    pub helper: PathBuf,
    /// The file with its secret environment variables; `None` if it has none.
    pub env: Option<PathBuf>,
    /// Its volumes on the node, by name.
    pub volumes: BTreeMap<String, VolumePath>,
    /// What the node allows containers to use.
    pub policy: Policy,
    /// Maximum number of processes if its service sets none; 0 is no limit.
    pub pids_limit: i64,
    /// The cgroup controllers that the node lacks.
    pub absent_controllers: Controllers,
    /// Its AppArmor profile; `None` is unconfined.
    pub apparmor_profile: Option<String>,
}

/// Which network namespace a container is in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum NetworkNamespace {
    /// A new one with nothing in it.
    #[default]
    Empty,
    /// The node's own.
    Node,
    /// An existing one, mounted at this path.
    Path(PathBuf),
}

/// Returns a container's hostname: the one that its service's spec sets; by default its short id, or with host
/// networking the node's hostname.
pub fn hostname(id: &str, spec: &v1::ContainerSpec) -> String {
    if !spec.hostname.is_empty() {
        return spec.hostname.clone();
    }
    match spec.network() {
        // The container uses the node's `/etc/hosts`, in which its short id would not resolve.
        v1::NetworkMode::Host => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        _ => warren_spec::short_id(id).to_owned(),
    }
}

impl ContainerOptions {
    /// Returns all mounts of the container, in the order in which they are made.
    pub fn mounts(&self) -> Result<Vec<Mount>, Error> {
        mounts(self)
    }

    fn hostname(&self) -> String {
        hostname(&self.id, &self.spec)
    }
}

/// Builds the spec from the image's configuration and the container's options.
pub(super) fn build(image: &ImageConfig, options: &ContainerOptions, identity: &Identity) -> Result<Spec, Error> {
    let spec = &options.spec;
    allowed(spec, &options.policy)?;
    enforceable(options)?;
    let mut process = process::build(image, options, identity)?;
    process.set_apparmor_profile(options.apparmor_profile.clone());
    let mounts = mounts(options)?;
    let (devices, rules) = if spec.privileged { devices::all()? } else { devices::named(&spec.devices)? };
    let assembled = || -> Result<Spec, OciSpecError> {
        let mut linux = LinuxBuilder::default()
            .namespaces(namespaces(&options.network)?)
            .cgroups_path(options.cgroup_parent.join(&options.id))
            .resources(resources(options, rules)?)
            .devices(devices)
            .sysctl(sysctls(options));
        if !spec.privileged {
            linux = linux
                .seccomp(seccomp::profile(&process::capabilities(spec)))
                .masked_paths(masked_paths())
                .readonly_paths(get_default_readonly_paths());
        } else {
            linux = linux.masked_paths(Vec::new()).readonly_paths(Vec::new());
        }
        SpecBuilder::default()
            .version("1.0.2")
            .hostname(options.hostname())
            .process(process)
            .root(RootBuilder::default().path("rootfs").readonly(spec.read_only).build()?)
            .mounts(mounts)
            .linux(linux.build()?)
            .build()
    };
    assembled().map_err(cannot_be_built)
}

/// Checks what the container requests of the node against the node's own policy. Managers check theirs separately.
fn allowed(spec: &v1::ContainerSpec, policy: &Policy) -> Result<(), Error> {
    let refused = |what: String| move |not: NotAllowed| Error::BadSpec(format!("{what} {not}"));
    if spec.privileged {
        policy.privileged().map_err(refused("privileged".to_owned()))?;
    }
    if spec.network() == v1::NetworkMode::Host {
        policy.host_network().map_err(refused("the node's network".to_owned()))?;
    }
    for name in &spec.capabilities_add {
        policy.capability(name).map_err(refused(format!("capability {name}")))?;
    }
    for device in &spec.devices {
        policy.device(&device.source).map_err(refused(format!("device {}", device.source)))?;
    }
    Ok(())
}

/// Checks that the node can enforce the container's limits. The scheduler avoids nodes that cannot, as far as it knows.
fn enforceable(options: &ContainerOptions) -> Result<(), Error> {
    let limits = options.resources.limits.unwrap_or_default();
    let needed = Controllers::matching(|controller| match controller {
        Controller::Cpu => limits.cpu_millis > 0,
        Controller::Memory => limits.memory_bytes > 0,
        Controller::Pids => options.spec.pids_limit > 0,
    });
    needed
        .first_shared(options.absent_controllers)
        .map_or(Ok(()), |absent| Err(Error::BadSpec(cgroup::absence(absent))))
}

/// Resolves symbolic links in a path of the node. Fails if containers may not use the result.
pub fn host_path(path: &Path, policy: &Policy) -> Result<PathBuf, String> {
    let shown = path.display();
    let led = path.canonicalize().map_err(|error| format!("{shown} of this node: {error}"))?;
    let text = led.to_str().ok_or_else(|| format!("{shown} of this node: is not UTF-8"))?;
    // Allowed paths may contain symbolic links too.
    let real = |allowed: &String| Path::new(allowed).canonicalize().ok()?.to_str().map(str::to_owned);
    let policy = Policy { allow_host_path: policy.allow_host_path.iter().filter_map(real).collect(), ..policy.clone() };
    policy.host_path(text).map_err(|not| format!("{text} of this node {not}"))?;
    Ok(led)
}

/// Returns the paths that are hidden from containers: the usual ones, and those that reveal the timing or power use of
/// other containers.
fn masked_paths() -> Vec<String> {
    let mut paths = get_default_maskedpaths();
    paths.extend(["/proc/interrupts", "/sys/devices/virtual/powercap"].map(str::to_owned));
    let processors = std::fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let throttles = processors.map(|processor| processor.path().join("thermal_throttle")).filter(|path| path.exists());
    paths.extend(throttles.map(|path| path.display().to_string()));
    paths
}

fn namespaces(network: &NetworkNamespace) -> Result<Vec<LinuxNamespace>, OciSpecError> {
    let own = [
        LinuxNamespaceType::Pid,
        LinuxNamespaceType::Ipc,
        LinuxNamespaceType::Uts,
        LinuxNamespaceType::Mount,
        LinuxNamespaceType::Cgroup,
    ];
    let mut namespaces = Vec::new();
    for kind in own {
        namespaces.push(LinuxNamespaceBuilder::default().typ(kind).build()?);
    }
    let of_network = LinuxNamespaceBuilder::default().typ(LinuxNamespaceType::Network);
    match network {
        NetworkNamespace::Empty => namespaces.push(of_network.build()?),
        NetworkNamespace::Path(path) => namespaces.push(of_network.path(path).build()?),
        NetworkNamespace::Node => {}
    }
    Ok(namespaces)
}

/// Returns the kernel parameters. In its own network, a container may listen on any port and ping as any user, as with
/// Docker.
fn sysctls(options: &ContainerOptions) -> HashMap<String, String> {
    let mut sysctls: HashMap<_, _> = options.spec.sysctls.clone().into_iter().collect();
    if options.network != NetworkNamespace::Node {
        for (name, value) in
            [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")]
        {
            sysctls.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    sysctls
}

pub(super) fn cannot_be_built(error: OciSpecError) -> Error {
    Error::BadSpec(format!("the container's spec cannot be built: {error}"))
}

/// Returns the kernel's file systems, and then the mounts of the service and the agent, sorted by depth so that none
/// hides one below it.
fn mounts(options: &ContainerOptions) -> Result<Vec<Mount>, Error> {
    let spec = &options.spec;
    let mut kernels = get_default_mounts();
    // As with Docker, a service's mount replaces the one at the same path, and one at /dev also those below it.
    let replaces = |own: &v1::Mount, target: &str| {
        let has_devices = own.target == "/dev" && own.r#type() != v1::MountType::Tmpfs;
        own.target == target || (has_devices && warren_spec::inside(target, "/dev"))
    };
    kernels.retain(|mount| {
        let target = mount.destination().to_string_lossy();
        !spec.mounts.iter().any(|own| replaces(own, &target))
    });
    if spec.shm_size_bytes > 0
        && let Some(shm) = kernels.iter_mut().find(|mount| mount.destination() == Path::new("/dev/shm"))
    {
        let others = shm.options().iter().flatten().filter(|option| !option.starts_with("size=")).cloned();
        let sized = others.chain([format!("size={}", spec.shm_size_bytes)]).collect();
        shm.set_options(Some(sized));
    }
    let mut mounts = Vec::new();
    if spec.privileged {
        for mount in &mut kernels {
            let writable = mount.options().iter().flatten().filter(|option| *option != "ro").cloned().collect();
            mount.set_options(Some(writable));
        }
    }
    for (source, target) in &options.files {
        // A service's own mount of the same file takes precedence.
        if !spec.mounts.iter().any(|mount| mount.target == *target) {
            // The node's own files are read-only.
            let is_read_only = options.network == NetworkNamespace::Node || (spec.docker_defaults && spec.read_only);
            mounts.push(bind(source, target, is_read_only)?);
        }
    }
    for wanted in &spec.mounts {
        mounts.push(self::mount(wanted, options)?);
    }
    let execution = if spec.docker_defaults { "exec" } else { "noexec" };
    for (source, target) in &options.secrets {
        mounts.push(bind_with(source, target, true, &["nosuid", "nodev", execution])?);
    }
    if options.env.is_some() || spec.stdin_open {
        mounts.push(bind(&options.helper, ENV, true)?);
    }
    if let Some(values) = &options.env {
        mounts.push(bind_with(values, ENV_VALUES, true, &["nosuid", "nodev", "noexec"])?);
    }
    if spec.init {
        let init = options.init.as_deref().ok_or_else(|| {
            Error::BadSpec("init: this node has no init program; install tini, or name one with --init-path".to_owned())
        })?;
        mounts.push(bind(init, INIT, true)?);
    }
    // The sort is stable: of two mounts at the same path, the agent's comes last.
    mounts.sort_by_key(|mount| mount.destination().components().count());
    kernels.extend(mounts);
    Ok(kernels)
}

fn mount(wanted: &v1::Mount, of: &ContainerOptions) -> Result<Mount, Error> {
    match wanted.r#type() {
        v1::MountType::Tmpfs => {
            let mode = if wanted.mode == 0 { 0o1777 } else { wanted.mode };
            let mut options = vec!["nosuid".to_owned()];
            if !wanted.executable {
                options.push("noexec".to_owned());
            }
            if wanted.target != "/dev" {
                options.push("nodev".to_owned());
            }
            options.push(format!("mode={mode:o}"));
            if wanted.size_bytes > 0 {
                options.push(format!("size={}", wanted.size_bytes));
            } else if wanted.size_percent > 0 {
                options.push(format!("size={}%", wanted.size_percent));
            }
            for (name, id) in [("uid", wanted.uid), ("gid", wanted.gid)] {
                options.extend((id != 0).then(|| format!("{name}={id}")));
            }
            if wanted.read_only {
                options.push("ro".to_owned());
            }
            let built = MountBuilder::default()
                .destination(&wanted.target)
                .typ("tmpfs")
                .source("tmpfs")
                .options(options)
                .build();
            built.map_err(cannot_be_built)
        }
        v1::MountType::Bind => {
            let source = host_path(Path::new(&wanted.source), &of.policy);
            let source = source.map_err(|why| Error::BadSpec(format!("mount {}: {why}", wanted.target)))?;
            bind(&source, &wanted.target, wanted.read_only)
        }
        v1::MountType::Volume => {
            let missing = || Error::BadSpec(format!("mount {}: there is no volume {:?}", wanted.target, wanted.source));
            bind(&of.volumes.get(&wanted.source).ok_or_else(missing)?.path, &wanted.target, wanted.read_only)
        }
        v1::MountType::Files => {
            let missing = || Error::BadSpec(format!("mount {}: its files are not on this node", wanted.target));
            let copy = of.copies.get(&wanted.target).ok_or_else(missing)?;
            bind_with(copy, &wanted.target, wanted.read_only, &["nosuid", "nodev"])
        }
        v1::MountType::Unspecified => Err(Error::BadSpec(format!("mount {}: has no type", wanted.target))),
    }
}

/// Mounts a file or directory of the node in a container. File systems that are mounted below it later do not appear
/// there.
fn bind(source: &Path, target: &str, read_only: bool) -> Result<Mount, Error> {
    bind_with(source, target, read_only, &[])
}

fn bind_with(source: &Path, target: &str, read_only: bool, more: &[&str]) -> Result<Mount, Error> {
    // Never `rw`: with it, runc 1.2 and later clear the source's `ro`, `nosuid`, `nodev` and `noexec`.
    let options = ["rbind", "rprivate"].into_iter().chain(read_only.then_some("ro")).chain(more.iter().copied());
    MountBuilder::default()
        .destination(target)
        .typ("bind")
        .source(source)
        .options(options.map(str::to_owned).collect::<Vec<_>>())
        .build()
        .map_err(cannot_be_built)
}

fn resources(options: &ContainerOptions, allowed: Vec<LinuxDeviceCgroup>) -> Result<LinuxResources, OciSpecError> {
    // Only the devices that the runtime itself allows, and those that the service requests.
    let mut devices = vec![LinuxDeviceCgroupBuilder::default().allow(false).access("rwm").build()?];
    devices.extend(allowed);
    let mut resources = LinuxResourcesBuilder::default().devices(devices).build()?;
    let limits = options.resources.limits.unwrap_or_default();
    let reservations = options.resources.reservations.unwrap_or_default();
    // Without its controller, a reservation counts only for scheduling, and the node's default limit does not apply.
    let has = |controller| !options.absent_controllers.contains(controller);
    if has(Controller::Memory) && (limits.memory_bytes > 0 || reservations.memory_bytes > 0) {
        let mut memory = LinuxMemoryBuilder::default();
        if limits.memory_bytes > 0 {
            memory = memory.limit(limits.memory_bytes);
            if cgroup::limits_swap() {
                // This limits memory and swap together, so there is no swap.
                memory = memory.swap(limits.memory_bytes);
            }
        }
        if reservations.memory_bytes > 0 {
            // This memory is reclaimed last when the node runs short.
            memory = memory.reservation(reservations.memory_bytes);
        }
        resources.set_memory(Some(memory.build()?));
    }
    if has(Controller::Cpu) && (limits.cpu_millis > 0 || reservations.cpu_millis > 0) {
        let mut cpu = LinuxCpuBuilder::default();
        if limits.cpu_millis > 0 {
            let quota = limits.cpu_millis.saturating_mul(CPU_PERIOD as i64) / 1000;
            cpu = cpu.quota(quota.max(1000)).period(CPU_PERIOD);
        }
        if reservations.cpu_millis > 0 && cgroup::is_v2("cpu") {
            // Runtimes convert shares in different ways, and some make 39 of the default.
            let weight = WEIGHT.with_reservation(reservations.cpu_millis);
            resources.set_unified(Some([("cpu.weight".to_owned(), weight.to_string())].into()));
        } else if reservations.cpu_millis > 0 {
            cpu = cpu.shares(SHARES.with_reservation(reservations.cpu_millis));
        }
        resources.set_cpu(Some(cpu.build()?));
    }
    let processes = if options.spec.pids_limit > 0 { options.spec.pids_limit } else { options.pids_limit };
    if has(Controller::Pids) && processes > 0 {
        resources.set_pids(Some(LinuxPidsBuilder::default().limit(processes).build()?));
    }
    Ok(resources)
}

/// A scale of CPU weights.
struct Weights {
    default: u64,
    max: u64,
}

impl Weights {
    /// Each reserved core adds the default once more, so a reservation never gives less than none.
    fn with_reservation(&self, cpu_millis: i64) -> u64 {
        let added = self.default.saturating_mul(cpu_millis.unsigned_abs()) / 1000;
        (self.default + added).min(self.max)
    }
}

/// Devices, and the rules that allow a container to use them.
type Devices = (Vec<LinuxDevice>, Vec<LinuxDeviceCgroup>);

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn image() -> ImageConfig {
        serde_json::from_str(r#"{"Entrypoint":["/entry"],"Cmd":["a"],"Env":["A=1","PATH=/bin"],"User":"7:8"}"#)
            .expect("an image configuration")
    }

    pub(super) fn options(spec: v1::ContainerSpec) -> ContainerOptions {
        let id = "0123456789abcdefghijklmno".to_owned();
        let policy = Policy::everything();
        ContainerOptions { id, cgroup_parent: "/warren".into(), spec, policy, pids_limit: 77, ..Default::default() }
    }

    #[test]
    fn without_controllers_reservations_are_left_out_and_limits_are_refused() {
        let amounts = Some(v1::ResourceAmounts { cpu_millis: 250, memory_bytes: 1 << 23 });
        let built = |resources| {
            let absent_controllers = Controllers::matching(|_| true);
            let options = ContainerOptions { resources, absent_controllers, ..options(v1::ContainerSpec::default()) };
            build(&image(), &options, &Identity::ROOT)
        };
        let spec = built(v1::Resources { limits: None, reservations: amounts }).expect("a spec");
        let resources = spec.linux().as_ref().and_then(|linux| linux.resources().as_ref()).expect("resources");
        assert!(resources.cpu().is_none() && resources.memory().is_none() && resources.pids().is_none());
        let refused = built(v1::Resources { limits: amounts, reservations: None }).expect_err("refused");
        assert!(refused.to_string().contains("the cgroup controller cpu is missing"), "{refused}");
    }

    #[test]
    fn the_runtime_spec_contains_limits_and_seccomp_rules() {
        let amounts = |cpu_millis, memory_bytes| Some(v1::ResourceAmounts { cpu_millis, memory_bytes });
        let spec = v1::ContainerSpec { pids_limit: 9, ..Default::default() };
        let resources = v1::Resources { limits: amounts(500, 1 << 24), reservations: amounts(250, 1 << 23) };
        let options = ContainerOptions { resources, ..options(spec) };
        let spec = build(&image(), &options, &Identity::ROOT).expect("a spec");
        assert_eq!(spec.hostname().as_deref(), Some("0123456789ab"));
        let linux = spec.linux().as_ref().expect("a Linux section");
        assert_eq!(linux.cgroups_path().as_deref(), Some(Path::new("/warren/0123456789abcdefghijklmno")));
        assert!(linux.seccomp().as_ref().is_some_and(|s| s.syscalls().as_ref().is_some_and(|rules| rules.len() > 5)));
        let resources = linux.resources().as_ref().expect("resources");
        let memory = resources.memory().as_ref().expect("memory");
        assert_eq!(
            (memory.limit(), memory.swap(), memory.reservation()),
            (Some(1 << 24), Some(1 << 24), Some(1 << 23))
        );
        let cpu = resources.cpu().as_ref().expect("cpu");
        assert_eq!(cpu.quota(), Some(50_000));
        match resources.unified() {
            Some(unified) => assert_eq!(unified["cpu.weight"], "125"),
            None => assert_eq!(cpu.shares(), Some(1280)),
        }
        assert_eq!(resources.pids().as_ref().map(|pids| pids.limit()), Some(9));
        let spec =
            build(&image(), &super::tests::options(v1::ContainerSpec::default()), &Identity::ROOT).expect("a spec");
        let resources = spec.linux().as_ref().and_then(|linux| linux.resources().clone()).expect("resources");
        assert_eq!(resources.pids().as_ref().map(|pids| pids.limit()), Some(77), "what the node says");
    }

    #[test]
    #[ignore = "needs root"]
    fn the_nodes_policy_restricts_container_options() {
        let refused = |spec, policy: &Policy| {
            let options = ContainerOptions { policy: policy.clone(), ..options(spec) };
            build(&image(), &options, &Identity::ROOT).map(drop).map_err(|error| error.to_string())
        };
        let closed = Policy::default();
        let plain = || v1::ContainerSpec { capabilities_add: vec!["CHOWN".to_owned()], ..Default::default() };
        assert_eq!(refused(plain(), &closed), Ok(()));
        let host = v1::ContainerSpec { network: v1::NetworkMode::Host.into(), ..plain() };
        let device = v1::Device { source: "/dev/null".to_owned(), ..Default::default() };
        for (spec, why) in [
            (
                v1::ContainerSpec { privileged: true, ..plain() },
                "privileged is not allowed: to allow it, start managers and agents with --allow-privileged",
            ),
            (
                host,
                "the node's network is not allowed: to allow it, start managers and agents with --allow-host-network",
            ),
            (
                v1::ContainerSpec { capabilities_add: vec!["all".to_owned()], ..plain() },
                "capability all is not allowed: to allow it, start managers and agents with --allow-capability ALL",
            ),
            (
                v1::ContainerSpec { devices: vec![device], ..plain() },
                "device /dev/null is not allowed: to allow it, start managers and agents with --allow-device /dev/null",
            ),
        ] {
            let message = refused(spec.clone(), &closed).expect_err(why);
            assert!(message.starts_with(why), "{message}");
            assert_eq!(refused(spec, &Policy::everything()), Ok(()));
        }
        // The resolved path counts, not its name.
        let directory = tempfile::tempdir().expect("a directory");
        let (real, link) = (directory.path().join("real"), directory.path().join("link"));
        std::fs::create_dir(&real).expect("writable");
        std::os::unix::fs::symlink("/etc", &link).expect("writable");
        let bind = |source: &Path| v1::ContainerSpec {
            mounts: vec![v1::Mount {
                r#type: v1::MountType::Bind.into(),
                source: source.display().to_string(),
                target: "/x".to_owned(),
                ..Default::default()
            }],
            ..plain()
        };
        let open = Policy { allow_host_path: vec![directory.path().display().to_string()], ..Policy::default() };
        assert_eq!(refused(bind(&real), &open), Ok(()));
        let led = refused(bind(&link), &open).expect_err("it leads elsewhere");
        assert!(led.starts_with("mount /x: /etc of this node is not allowed: to allow it, start managers and agents with --allow-host-path /etc"), "{led}");
        assert!(refused(bind(&real), &closed).is_err());
    }

    #[test]
    fn parent_mounts_precede_nested_mounts() {
        let mount = |kind: v1::MountType, source: &str, target: &str| v1::Mount {
            r#type: kind.into(),
            source: source.to_owned(),
            target: target.to_owned(),
            ..Default::default()
        };
        let mounts = vec![
            mount(v1::MountType::Bind, "/usr", "/s/a/b"),
            mount(v1::MountType::Bind, "/etc", "/etc"),
            mount(v1::MountType::Tmpfs, "", "/s/a/"),
        ];
        let mut options = options(v1::ContainerSpec { mounts, ..Default::default() });
        options.files = vec![(PathBuf::from("/dev/null"), "/etc/hosts")];
        let made = super::mounts(&options).expect("mounts");
        let at = |target: &str| made.iter().position(|mount| mount.destination() == Path::new(target)).expect(target);
        assert!(at("/proc") < at("/etc") && at("/etc") < at("/etc/hosts"));
        assert!(at("/s/a") < at("/s/a/b"));
    }

    #[test]
    fn missing_host_files_are_named_in_errors() {
        let refused = |spec| build(&image(), &options(spec), &Identity::ROOT).expect_err("refused").to_string();
        let missing = v1::Mount { source: "/none/such".to_owned(), target: "/x".to_owned(), ..Default::default() };
        let bind = v1::Mount { r#type: v1::MountType::Bind.into(), ..missing };
        let why = refused(v1::ContainerSpec { mounts: vec![bind], ..Default::default() });
        assert!(why.starts_with("mount /x: /none/such of this node: "), "{why}");
        let device = v1::Device { source: "/dev/none-such".to_owned(), ..Default::default() };
        let why = refused(v1::ContainerSpec { devices: vec![device], ..Default::default() });
        assert!(why.starts_with("device /dev/none-such of this node: "), "{why}");
        let why = refused(v1::ContainerSpec { init: true, ..Default::default() });
        assert!(why.starts_with("init: this node has no init program"), "{why}");
    }
}
