//! Builds the process of a container's OCI spec: command line, environment, capabilities and limits.

use std::collections::{BTreeSet, HashMap};

use oci_spec::{
    image::Config as ImageConfig,
    runtime::{
        Capabilities, LinuxCapabilitiesBuilder, PosixRlimit, PosixRlimitBuilder, Process, ProcessBuilder, UserBuilder,
    },
};
use rustix::{
    process::{Resource, getrlimit},
    thread::{CapabilitySet, capabilities as own_capabilities},
};
use warren_proto::v1;
use warren_spec::{CAPABILITIES, DEFAULT_CAPABILITIES};

use super::{super::Error, ContainerOptions, ENV, ENV_VALUES, INIT, Identity, cannot_be_built};

const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Maximum number of environment variables. The runtime searches all of them to set each one, and real images have less
/// than a hundredth of this.
const MAX_VARIABLES: usize = 10_000;

/// Default limits on open files: enough for servers, and the same as in Debian's shells.
const SOFT_FILES: u64 = 1024;
const HARD_FILES: u64 = 1 << 20;

/// Builds the spec of the container's first process.
pub(super) fn build(image: &ImageConfig, options: &ContainerOptions, identity: &Identity) -> Result<Process, Error> {
    let spec = &options.spec;
    let args = arguments(image, options)?;
    let working_dir = working_dir(image, spec)?;
    let env = environment(image, options, identity);
    if env.len() > MAX_VARIABLES {
        let why = format!("its environment has {} variables; the maximum is {MAX_VARIABLES}", env.len());
        return Err(Error::BadSpec(why));
    }
    let named =
        |names: BTreeSet<&str>| -> Capabilities { names.into_iter().filter_map(|name| name.parse().ok()).collect() };
    let all = named(capabilities(spec));
    if let Some(missing) = not_own(&capabilities(spec)) {
        return Err(Error::BadSpec(format!(
            "capability {missing} cannot be given: this node's agent does not have it"
        )));
    }
    let effective = if identity.uid == 0 { all.clone() } else { named(ambient(spec)) };
    // If the user is not root, only ambient capabilities remain when a program is executed.
    let ambient = if identity.uid == 0 { Capabilities::new() } else { effective.clone() };
    let rlimits = rlimits(spec)?;
    let assembled = || {
        let capabilities = LinuxCapabilitiesBuilder::default()
            .bounding(all)
            .effective(effective.clone())
            .permitted(effective)
            .inheritable(ambient.clone())
            .ambient(ambient)
            .build()?;
        let user = UserBuilder::default()
            .uid(identity.uid)
            .gid(identity.gid)
            .additional_gids(identity.groups.clone())
            .build()?;
        ProcessBuilder::default()
            .terminal(spec.console() == v1::Console::Terminal)
            .user(user)
            .args(args)
            .env(env)
            .cwd(working_dir)
            .capabilities(capabilities)
            .no_new_privileges(spec.no_new_privileges.unwrap_or(!spec.privileged))
            .rlimits(rlimits)
            .oom_score_adj(crate::oom_score::of_containers())
            .build()
    };
    assembled().map_err(cannot_be_built)
}

/// Returns the absolute working directory. That of an image may be relative. It must not be in `/proc`, which would
/// give access to files that the runtime has open.
fn working_dir(image: &ImageConfig, spec: &v1::ContainerSpec) -> Result<String, Error> {
    let of_image = image.working_dir().clone().filter(|directory| !directory.is_empty());
    let configured = if spec.working_dir.is_empty() { of_image.unwrap_or_default() } else { spec.working_dir.clone() };
    let path = warren_spec::from_root(&configured).display().to_string();
    if warren_spec::inside(&path, "/proc") {
        return Err(Error::BadSpec(format!("working directory {configured}: must not be in /proc")));
    }
    Ok(path)
}

fn environment(image: &ImageConfig, options: &ContainerOptions, identity: &Identity) -> Vec<String> {
    let mut env =
        vec![DEFAULT_PATH.to_owned(), format!("HOSTNAME={}", options.hostname()), format!("HOME={}", identity.home)];
    env.extend(image.env().clone().unwrap_or_default());
    env.extend(options.spec.env.iter().map(|(name, value)| format!("{name}={value}")));
    // Variables from secrets and configs replace all others of the same name.
    let secrets = options.spec.secrets.iter().chain(&options.spec.configs).map(|mount| mount.env.as_str());
    let secrets: BTreeSet<_> = secrets.filter(|name| !name.is_empty()).collect();
    env.retain(|entry| !secrets.contains(entry.split('=').next().unwrap_or_default()));
    last_of_each_name(env)
}

/// Returns the command line. A service's command replaces the image's entrypoint and, as with Docker, its command too.
/// Removing the entrypoint leaves the command.
fn arguments(image: &ImageConfig, options: &ContainerOptions) -> Result<Vec<String>, Error> {
    let spec = &options.spec;
    let entrypoint = image.entrypoint().clone().filter(|_| !spec.no_entrypoint).unwrap_or_default();
    let image_args = image.cmd().clone().unwrap_or_default();
    let mut args = if spec.command.is_empty() { entrypoint } else { spec.command.clone() };
    if !spec.args.is_empty() {
        args.extend(spec.args.iter().cloned());
    } else if spec.command.is_empty() {
        args.extend(image_args);
    }
    if args.is_empty() {
        return Err(Error::BadSpec("neither the service nor its image has a command".to_owned()));
    }
    if spec.stdin_open {
        // containerd gives no standard input to a container whose output goes to a log writer.
        args.splice(0..0, [ENV, "--open-stdin"].map(str::to_owned));
    }
    if options.env.is_some() {
        args.splice(0..0, [ENV, ENV_VALUES].map(str::to_owned));
    }
    if spec.init {
        args.splice(0..0, [INIT.to_owned(), "--".to_owned()]);
    }
    Ok(args)
}

/// Returns the command line for another process of a container, with the same secrets in its environment as the first
/// one.
pub(crate) fn with_same_env(first: &Process, command: &[String]) -> Vec<String> {
    let words: Vec<_> = first.args().iter().flatten().map(String::as_str).collect();
    let after_init = words.strip_prefix(&[INIT, "--"]).unwrap_or(&words);
    let has_values = after_init.starts_with(&[ENV, ENV_VALUES]);
    let through: &[&str] = if has_values { &[ENV, ENV_VALUES] } else { &[] };
    through.iter().map(|word| (*word).to_owned()).chain(command.iter().cloned()).collect()
}

/// Removes duplicate variables. The last value counts, and the order is that of their first occurrence. Efficient,
/// because an image may have very many.
pub(crate) fn last_of_each_name(env: Vec<String>) -> Vec<String> {
    let mut places: HashMap<String, usize> = HashMap::new();
    let mut result: Vec<String> = Vec::new();
    for entry in env {
        let name = entry.split('=').next().unwrap_or_default().to_owned();
        let place = *places.entry(name).or_insert(result.len());
        match result.get_mut(place) {
            Some(known) => *known = entry,
            None => result.push(entry),
        }
    }
    result
}

/// Returns the capabilities of a user other than root: only those that the service adds, and under
/// Docker none.
fn ambient(spec: &v1::ContainerSpec) -> BTreeSet<&'static str> {
    if spec.privileged || spec.docker_defaults { BTreeSet::new() } else { changed(BTreeSet::new(), spec) }
}

/// Returns a container's capabilities as root. `ALL` stands for those that the agent itself has.
pub(crate) fn capabilities(spec: &v1::ContainerSpec) -> BTreeSet<&'static str> {
    if spec.privileged {
        return own().collect();
    }
    // The agent cannot grant capabilities that it does not have. This is only an error if the service names them.
    let may_have: BTreeSet<_> = own().collect();
    changed(DEFAULT_CAPABILITIES.into_iter().filter(|name| may_have.contains(name)).collect(), spec)
}

fn own() -> impl Iterator<Item = &'static str> {
    CAPABILITIES.into_iter().filter(|name| not_own(&BTreeSet::from([*name])).is_none())
}

/// Drops capabilities, then adds others. A name takes precedence over `ALL`, and what is added over what is dropped.
fn changed(mut set: BTreeSet<&'static str>, spec: &v1::ContainerSpec) -> BTreeSet<&'static str> {
    let known =
        |names: &[String]| -> BTreeSet<_> { names.iter().filter_map(|name| warren_spec::capability(name)).collect() };
    let (dropped, added) = (known(&spec.capabilities_drop), known(&spec.capabilities_add));
    if dropped.contains("ALL") {
        set.clear();
    }
    if added.contains("ALL") {
        set.extend(own());
    }
    set.retain(|name| !dropped.contains(name));
    set.extend(added.into_iter().filter(|name| *name != "ALL"));
    set
}

/// Returns one of these capabilities that the agent does not have, and therefore cannot grant.
fn not_own(wanted: &BTreeSet<&'static str>) -> Option<&'static str> {
    let own = own_capabilities(None).map(|sets| sets.permitted).unwrap_or(CapabilitySet::all());
    let has = |name: &&str| {
        let bit = CAPABILITIES.iter().position(|known| known == name);
        bit.is_some_and(|bit| own.bits() & (1 << bit) != 0)
    };
    wanted.iter().find(|name| !has(name)).copied()
}

fn rlimits(spec: &v1::ContainerSpec) -> Result<Vec<PosixRlimit>, Error> {
    let own_files = getrlimit(Resource::Nofile).maximum.unwrap_or(HARD_FILES);
    let mut limits = Vec::new();
    if !spec.ulimits.keys().any(|name| name.eq_ignore_ascii_case("nofile")) {
        // The runtime cannot set a limit above the agent's own.
        let hard = own_files.min(HARD_FILES);
        let soft = if spec.docker_defaults { hard } else { SOFT_FILES.min(hard) };
        limits.push(rlimit("nofile", soft, hard)?);
    }
    if !spec.ulimits.keys().any(|name| name.eq_ignore_ascii_case("core")) {
        // A core dump contains the process's memory, including its secrets.
        limits.push(rlimit("core", 0, 0)?);
    }
    let raises_limits = BTreeSet::from(["SYS_RESOURCE"]);
    // -1 is no limit, for which the kernel uses its largest number.
    let amount = |value: i64| u64::try_from(value).unwrap_or(u64::MAX);
    for (name, limit) in &spec.ulimits {
        let (mut soft, mut hard) = (amount(limit.soft), amount(limit.hard));
        if let Some(most) = most_files().filter(|_| name.eq_ignore_ascii_case("nofile")) {
            if limit.hard != -1 && hard > most {
                let why = format!("ulimit {name}: {hard} is more than this node's fs.nr_open, {most}");
                return Err(Error::BadSpec(why));
            }
            // "No limit" means the maximum that this node's agent can set.
            let most = if limit.hard == -1 && not_own(&raises_limits).is_some() { most.min(own_files) } else { most };
            (soft, hard) = (soft.min(most), hard.min(most));
        }
        limits.push(rlimit(name, soft, hard)?);
    }
    Ok(limits)
}

/// Returns the kernel's maximum number of open files of a process, which "no limit" stands for.
fn most_files() -> Option<u64> {
    std::fs::read_to_string("/proc/sys/fs/nr_open").ok()?.trim().parse().ok()
}

fn rlimit(name: &str, soft: u64, hard: u64) -> Result<PosixRlimit, Error> {
    let kind = serde_json::from_value(format!("RLIMIT_{}", name.to_ascii_uppercase()).into());
    let kind = kind.map_err(|_| Error::BadSpec(format!("unknown ulimit {name:?}: use a name like nofile or nproc")))?;
    if let Some(own) = own_hard_limit(name)
        && hard > own
        && not_own(&BTreeSet::from(["SYS_RESOURCE"])).is_some()
    {
        let hard = if hard == u64::MAX { "no limit".to_owned() } else { hard.to_string() };
        let why = format!("ulimit {name}: {hard} cannot be given: this node's agent is itself limited to {own}");
        return Err(Error::BadSpec(why));
    }
    PosixRlimitBuilder::default()
        .typ::<oci_spec::runtime::PosixRlimitType>(kind)
        .soft(soft)
        .hard(hard)
        .build()
        .map_err(cannot_be_built)
}

/// Returns the agent's own hard limit, or `None` if it has none.
fn own_hard_limit(name: &str) -> Option<u64> {
    let resource = match warren_spec::ulimit(name)? {
        "as" => Resource::As,
        "core" => Resource::Core,
        "cpu" => Resource::Cpu,
        "data" => Resource::Data,
        "fsize" => Resource::Fsize,
        "locks" => Resource::Locks,
        "memlock" => Resource::Memlock,
        "msgqueue" => Resource::Msgqueue,
        "nice" => Resource::Nice,
        "nofile" => Resource::Nofile,
        "nproc" => Resource::Nproc,
        "rss" => Resource::Rss,
        "rtprio" => Resource::Rtprio,
        "rttime" => Resource::Rttime,
        "sigpending" => Resource::Sigpending,
        "stack" => Resource::Stack,
        _ => return None,
    };
    getrlimit(resource).maximum
}

#[cfg(test)]
mod tests {
    use super::{
        super::tests::{image, options},
        *,
    };

    #[test]
    fn the_working_directory_cannot_be_in_proc() {
        let image = |directory: &str| -> ImageConfig {
            serde_json::from_value(serde_json::json!({ "WorkingDir": directory })).expect("a configuration")
        };
        let directory = |of_image: &str, of_service: &str| {
            let spec = v1::ContainerSpec { working_dir: of_service.to_owned(), ..Default::default() };
            working_dir(&image(of_image), &spec).map_err(|error| error.to_string())
        };
        for (of_image, of_service, expected) in [
            ("", "", "/"),
            ("/srv/", "", "/srv"),
            ("srv/./x", "", "/srv/x"),
            ("/a/../../b", "", "/b"),
            ("/srv", "/home", "/home"),
        ] {
            assert_eq!(directory(of_image, of_service), Ok(expected.to_owned()), "{of_image} {of_service}");
        }
        for (of_image, of_service) in [("/proc/self/fd/7", ""), ("/a/../proc/self", ""), ("", "/proc/self/fd/8")] {
            let why = directory(of_image, of_service).expect_err("refused");
            assert!(why.contains("must not be in /proc"), "{why}");
        }
    }

    #[test]
    fn a_services_command_overrides_the_images() {
        let args = |command: &[&str], args: &[&str], init| {
            let own = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
            let spec = v1::ContainerSpec { command: own(command), args: own(args), init, ..Default::default() };
            arguments(&image(), &options(spec))
        };
        assert_eq!(args(&[], &[], false).expect("a command"), ["/entry", "a"]);
        assert_eq!(args(&[], &["b"], false).expect("a command"), ["/entry", "b"]);
        assert_eq!(args(&["/sh"], &[], false).expect("a command"), ["/sh"]);
        assert_eq!(args(&["/sh"], &["-c"], true).expect("a command"), [INIT, "--", "/sh", "-c"]);
        let bare = v1::ContainerSpec { no_entrypoint: true, ..Default::default() };
        assert_eq!(arguments(&image(), &options(bare)).expect("a command"), ["a"]);
        assert!(arguments(&ImageConfig::default(), &options(v1::ContainerSpec::default())).is_err());
    }

    #[test]
    fn secret_variables_are_not_in_the_runtime_spec() {
        let with_env = |init| {
            let spec = v1::ContainerSpec { init, ..Default::default() };
            let options = ContainerOptions { env: Some("/run/values".into()), ..options(spec) };
            build(&image(), &options, &Identity::ROOT).expect("a process")
        };
        let shell = ["sh".to_owned()];
        for (init, first) in [(false, &[][..]), (true, &[INIT, "--"])] {
            let process = with_env(init);
            let expected = [first, &[ENV, ENV_VALUES, "/entry", "a"]].concat();
            assert_eq!(process.args().clone().expect("arguments"), expected);
            assert_eq!(with_same_env(&process, &shell), [ENV, ENV_VALUES, "sh"]);
        }
        let without = build(&image(), &options(v1::ContainerSpec::default()), &Identity::ROOT).expect("a process");
        assert_eq!(with_same_env(&without, &shell), ["sh"]);
    }

    #[test]
    #[ignore = "needs root"]
    fn capabilities_depend_on_the_containers_user() {
        let spec = v1::ContainerSpec { env: [("A".to_owned(), "2".to_owned())].into(), ..Default::default() };
        let identity = Identity { uid: 7, gid: 8, groups: vec![9], home: "/home/seven".to_owned() };
        let process = build(&image(), &options(spec.clone()), &identity).expect("a process");
        let env = ["PATH=/bin", "HOSTNAME=0123456789ab", "HOME=/home/seven", "A=2"].map(str::to_owned);
        assert_eq!(process.env().as_deref(), Some(&env[..]));
        assert_eq!(process.no_new_privileges(), Some(true));
        let user = process.user();
        assert_eq!((user.uid(), user.gid(), user.additional_gids().clone()), (7, 8, Some(vec![9])));
        let capabilities = process.capabilities().as_ref().expect("capabilities");
        assert!(capabilities.effective().as_ref().is_some_and(Capabilities::is_empty));
        assert_eq!(capabilities.bounding().as_ref().map(Capabilities::len), Some(DEFAULT_CAPABILITIES.len()));
        // Capabilities that the service adds remain when a program is executed, and setuid programs work if the service
        // allows it.
        let added = v1::ContainerSpec {
            capabilities_add: vec!["NET_RAW".to_owned()],
            no_new_privileges: Some(false),
            ..spec.clone()
        };
        let process = build(&image(), &options(added), &identity).expect("a process");
        assert_eq!(process.no_new_privileges(), Some(false));
        let capabilities = process.capabilities().as_ref().expect("capabilities");
        let net_raw = Capabilities::from([oci_spec::runtime::Capability::NetRaw]);
        for set in
            [capabilities.effective(), capabilities.permitted(), capabilities.inheritable(), capabilities.ambient()]
        {
            assert_eq!(set.as_ref(), Some(&net_raw));
        }
        let process = build(&image(), &options(spec), &Identity::ROOT).expect("a process");
        let capabilities = process.capabilities().as_ref().expect("capabilities");
        assert_eq!(capabilities.effective(), capabilities.bounding());
    }

    #[test]
    #[ignore = "needs root"]
    fn capabilities_are_dropped_and_then_added() {
        let set = |add: &[&str], drop: &[&str]| {
            let own = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
            capabilities(&v1::ContainerSpec {
                capabilities_add: own(add),
                capabilities_drop: own(drop),
                ..Default::default()
            })
        };
        assert_eq!(set(&[], &[]), BTreeSet::from(DEFAULT_CAPABILITIES));
        assert_eq!(set(&["CAP_NET_ADMIN"], &["all"]), BTreeSet::from(["NET_ADMIN"]));
        assert!(!set(&[], &["chown"]).contains("CHOWN"));
        assert!(!set(&["ALL"], &["NET_RAW"]).contains("NET_RAW"));
        assert!(set(&["ALL"], &["ALL"]).len() > 14);
        assert!(set(&["ALL"], &[]).is_superset(&BTreeSet::from(DEFAULT_CAPABILITIES)));
    }
}
