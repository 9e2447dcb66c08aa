//! Reads and limits cgroups: v1, v2, and both side by side.

use std::{
    fs, io,
    path::{Path, PathBuf},
    str::FromStr,
    sync::LazyLock,
};

use parking_lot::Mutex;
use warren_proto::v1;
use warren_spec::{Controller, Controllers};

use crate::{disk, mounts};

/// cgroup v1 reports "no limit" as the largest multiple of the page size below 2^63.
const NO_LIMIT: u64 = 1 << 62;

/// A mounted hierarchy of cgroups.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Hierarchy {
    /// Controllers of a v1 hierarchy. Not used for v2, which has all controllers that no v1 hierarchy has.
    controllers: Vec<String>,
    v2: bool,
    /// The cgroup that is mounted at the mount point.
    root: String,
    mount_point: PathBuf,
}

/// All mounted hierarchies.
#[derive(Clone, Debug)]
pub struct Hierarchies(Vec<Hierarchy>);

/// What a cgroup has waited for. Values that cannot be read are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waits {
    /// Time for which a CPU limit held it up, summed over the CPUs.
    pub throttled_nanos: u64,
    /// Periods of its CPU limit in which it ran.
    pub periods: u64,
    /// Those in which it reached the limit.
    pub throttled_periods: u64,
    /// Time in which some of its tasks waited for CPU, for memory, and for I/O.
    pub pressure_nanos: [u64; 3],
}

/// Sets a limit of a cgroup, which is given by its path below the mount points. Creates the cgroup if it does not
/// exist.
///
/// # Errors
///
/// When the controller does not exist, or the kernel refuses the value.
pub fn limit(cgroup: &Path, controller: &str, file: &str, value: &str) -> io::Result<()> {
    Hierarchies::of_this_process().limit(cgroup, controller, file, value)
}

/// Limits the CPU time of a cgroup, in thousandths of a core. Creates the cgroup if it does not exist.
///
/// # Errors
///
/// As for [`limit`].
pub fn limit_cpu(cgroup: &Path, millis: u64) -> io::Result<()> {
    /// In microseconds; the kernel's default.
    const PERIOD: u64 = 100_000;
    let quota = PERIOD * millis / 1000;
    if is_v2("cpu") {
        limit(cgroup, "cpu", "cpu.max", &format!("{quota} {PERIOD}"))
    } else {
        limit(cgroup, "cpu", "cpu.cfs_quota_us", &quota.to_string())
    }
}

/// Whether no cgroup v1 hierarchy has this controller.
pub fn is_v2(controller: &str) -> bool {
    locate(Path::new("/"), controller).is_some_and(|(_, v2)| v2)
}

/// Returns a cgroup's directory in the hierarchy that has this controller, and whether that is v2.
fn locate(cgroup: &Path, controller: &str) -> Option<(PathBuf, bool)> {
    static MOUNTED: LazyLock<Hierarchies> = LazyLock::new(Hierarchies::of_this_process);
    MOUNTED.directory(controller, &everywhere(cgroup, controller))
}

/// Protects as much of a cgroup's memory as its children protect together: under cgroup v2, they get no more than their
/// parent has. A larger value would also protect the children without a reservation, because systemd mounts cgroups with
/// `memory_recursiveprot`.
///
/// # Errors
///
/// When the kernel refuses the value.
pub fn protect_children(parent: &Path) -> io::Result<()> {
    /// The last writer must have the latest sum.
    static TURN: Mutex<()> = Mutex::new(());
    let found = locate(parent, "memory");
    let Some((directory, true)) = found.filter(|(directory, _)| directory.join("memory.low").exists()) else {
        return Ok(());
    };
    let _turn = TURN.lock();
    let protected: u64 =
        fs::read_dir(&directory)?.flatten().map(|child| Files(child.path()).number("memory.low")).sum();
    fs::write(directory.join("memory.low"), protected.to_string())
}

/// Returns the controllers that containers cannot have on this machine.
pub fn absent_controllers() -> Controllers {
    let hierarchies = Hierarchies::of_this_process();
    Controllers::matching(|controller| !hierarchies.has(controller.name()))
}

/// Says what a missing controller means, and how to get it.
pub fn absence(controller: Controller) -> String {
    let (limits, remedy) = match controller {
        Controller::Cpu => ("CPU", "use a kernel with CONFIG_CFS_BANDWIDTH=y"),
        Controller::Memory => ("memory", "add cgroup_enable=memory to the kernel's command line, and reboot"),
        Controller::Pids => ("process", "use a kernel with CONFIG_CGROUP_PIDS=y"),
    };
    format!("the cgroup controller {} is missing, so {limits} limits cannot be enforced: {remedy}", controller.name())
}

/// Whether the kernel can limit a cgroup's swap. Where it cannot, runtimes fail to create a container with such a
/// limit.
pub fn limits_swap() -> bool {
    static LIMITS: LazyLock<bool> = LazyLock::new(|| {
        let Some((root, v2)) = locate(Path::new("/"), "memory") else { return false };
        if !v2 {
            return root.join("memory.memsw.limit_in_bytes").exists();
        }
        // The root has no limits.
        let children = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
        let limited: Vec<_> = children.filter(|child| child.join("memory.max").exists()).collect();
        limited.is_empty() || limited.iter().any(|child| child.join("memory.swap.max").exists())
    });
    *LIMITS
}

/// Moves this process into a cgroup of the hierarchy that has the CPU controller.
///
/// # Errors
///
/// When no hierarchy has the controller, or the kernel refuses.
pub fn join_cpu(cgroup: &Path) -> io::Result<()> {
    let (directory, _) = locate(cgroup, "cpu").ok_or(io::ErrorKind::NotFound)?;
    fs::write(directory.join("cgroup.procs"), "0")
}

/// Removes a cgroup, and those below it, from all hierarchies. Succeeds if it does not exist.
///
/// # Errors
///
/// When it has processes.
pub fn remove(cgroup: &Path) -> io::Result<()> {
    fn remove(directory: &Path) -> io::Result<()> {
        for child in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if child.is_dir() {
                remove(&child)?;
            }
        }
        disk::removed(fs::remove_dir(directory))
    }
    let below = cgroup.strip_prefix("/").unwrap_or(cgroup);
    if below.as_os_str().is_empty() {
        return Ok(());
    }
    Hierarchies::of_this_process().0.iter().try_for_each(|hierarchy| remove(&hierarchy.mount_point.join(below)))
}

/// Returns the host PIDs of all processes in the cgroup of process `pid` and below it.
pub fn processes_with(pid: u32) -> Vec<u32> {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    Hierarchies::of_this_process().processes(&cgroups)
}

/// Returns the cgroup by which a container is frozen, given a process in it. That of v2 comes first: there, frozen
/// processes can still be killed.
pub fn freezer_of(container: &str, pid: u32) -> Option<PathBuf> {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let hierarchies = Hierarchies::of_this_process();
    // No v1 hierarchy has a controller without a name.
    ["", "freezer"].into_iter().find_map(|controller| {
        let (directory, _) = hierarchies.directory(controller, &cgroups)?;
        let is_own = |cgroup: &&Path| cgroup.file_name().is_some_and(|name| name.to_string_lossy().contains(container));
        directory.ancestors().filter(is_own).last().map(Path::to_owned)
    })
}

/// Returns the content of `/proc/PID/cgroup` for a process that is in this cgroup in both cgroup v1 and v2.
/// `controllers` are separated by commas.
pub fn everywhere(cgroup: &Path, controllers: &str) -> String {
    format!("0::{0}\n1:{controllers}:{0}", cgroup.display())
}

impl Hierarchies {
    /// Returns those that this process has mounted.
    pub fn of_this_process() -> Self {
        Self::parse(&mounts::read("/proc/self").unwrap_or_default())
    }

    /// Returns the v2 hierarchy at `mount_point`, and those of `controllers` beside it. In a container, the mount table
    /// does not tell which mounts show the host's cgroups.
    pub fn beside(mount_point: &Path, controllers: &str) -> Self {
        let mounted = |mount_point, controllers: Vec<String>| Hierarchy {
            v2: controllers.is_empty(),
            controllers,
            root: "/".to_owned(),
            mount_point,
        };
        let v1 = controllers.split(',').map(|name| mounted(mount_point.with_file_name(name), vec![name.to_owned()]));
        let v1 = v1.filter(|hierarchy| hierarchy.mount_point.join("tasks").exists());
        Self(v1.chain([mounted(mount_point.to_owned(), Vec::new())]).collect())
    }

    fn parse(mountinfo: &str) -> Self {
        let cgroups = mounts::parse(mountinfo).filter(|mount| matches!(mount.file_system, "cgroup" | "cgroup2"));
        let hierarchies = cgroups.map(|mount| Hierarchy {
            controllers: mount.options.split(',').map(str::to_owned).collect(),
            v2: mount.file_system == "cgroup2",
            root: mount.root,
            mount_point: mount.target.into(),
        });
        Self(hierarchies.collect())
    }

    /// Whether runtimes can use a controller. Where v1 and v2 are mounted side by side, they use only those of v1.
    fn has(&self, controller: &str) -> bool {
        let lists = |hierarchy: &Hierarchy, controller: &str| {
            if hierarchy.v2 {
                Files(hierarchy.mount_point.clone())
                    .read("cgroup.controllers")
                    .split_whitespace()
                    .any(|c| c == controller)
            } else {
                hierarchy.controllers.iter().any(|c| c == controller)
            }
        };
        // A v1 hierarchy without controllers, like that of an old systemd in a container, does not count.
        let has_limits = |hierarchy: &Hierarchy| Controller::ALL.iter().any(|known| lists(hierarchy, known.name()));
        let v2 = !self.0.iter().any(|hierarchy| !hierarchy.v2 && has_limits(hierarchy));
        self.0.iter().any(|hierarchy| hierarchy.v2 == v2 && lists(hierarchy, controller))
    }

    /// Returns the directory of a process's cgroup for a controller, and whether it is v2. `cgroups` is the content of
    /// `/proc/PID/cgroup`.
    fn directory(&self, controller: &str, cgroups: &str) -> Option<(PathBuf, bool)> {
        let has = |hierarchy: &&Hierarchy| !hierarchy.v2 && hierarchy.controllers.iter().any(|c| c == controller);
        let hierarchy = self.0.iter().find(has).or_else(|| self.0.iter().find(|hierarchy| hierarchy.v2))?;
        let path = cgroups.lines().find_map(|line| {
            let (_, line) = line.split_once(':')?;
            let (controllers, path) = line.split_once(':')?;
            let same = if hierarchy.v2 {
                controllers.is_empty()
            } else {
                controllers.split(',').any(|listed| listed == controller)
            };
            same.then_some(path)
        })?;
        let below = Path::new(path).strip_prefix(&hierarchy.root).ok()?;
        Some((hierarchy.mount_point.join(below), hierarchy.v2))
    }

    /// Sets a limit of a cgroup, which is created if it does not exist. For v2, enables the controller in all parents
    /// first.
    fn limit(&self, cgroup: &Path, controller: &str, file: &str, value: &str) -> io::Result<()> {
        let found = self.directory(controller, &everywhere(cgroup, controller));
        let (directory, v2) =
            found.ok_or_else(|| io::Error::other(format!("the cgroup controller {controller} is not available")))?;
        fs::create_dir_all(&directory)?;
        if v2 {
            let mount = self.0.iter().find(|hierarchy| hierarchy.v2).map(|hierarchy| &hierarchy.mount_point);
            let above: Vec<_> =
                directory.ancestors().skip(1).take_while(|path| mount.is_some_and(|m| path.starts_with(m))).collect();
            for parent in above.into_iter().rev() {
                fs::write(parent.join("cgroup.subtree_control"), format!("+{controller}"))?;
            }
        }
        fs::write(directory.join(file), value)
    }

    /// Returns the host PIDs of all processes in a process's cgroup and below it. `cgroups` is the content of
    /// `/proc/PID/cgroup`.
    pub(crate) fn processes(&self, cgroups: &str) -> Vec<u32> {
        let Some((directory, _)) = self.directory("pids", cgroups) else { return Vec::new() };
        let mut todo = vec![directory];
        let mut processes = Vec::new();
        while let Some(directory) = todo.pop() {
            let listed = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
            processes.extend(listed.lines().filter_map(|line| line.parse::<u32>().ok()));
            let below = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
            todo.extend(below.filter(|path| path.is_dir()));
        }
        processes
    }

    /// Returns the files of a process's cgroup for a controller, and whether they are v2.
    fn files(&self, controller: &str, cgroups: &str) -> Option<(Files, bool)> {
        self.directory(controller, cgroups).map(|(directory, v2)| (Files(directory), v2))
    }

    /// Returns the CPU time of a process's cgroup in nanoseconds, and its memory usage and limit in bytes if the kernel
    /// accounts for memory. Usage excludes inactive page cache, which can be reclaimed at once. Unreadable values and
    /// missing limits are 0.
    pub fn cpu_and_memory(&self, cgroups: &str) -> (u64, Option<(u64, u64)>) {
        let files = |controller| self.files(controller, cgroups);
        let cpu = match (files("cpuacct"), files("cpu")) {
            (Some((files, false)), _) => files.number("cpuacct.usage"),
            (_, Some((files, true))) => files.entry("cpu.stat", "usage_usec") * 1000,
            _ => 0,
        };
        let Some((files, v2)) = files("memory") else { return (cpu, None) };
        let [usage, limit, cache] = if v2 {
            ["memory.current", "memory.max", "inactive_file"]
        } else {
            ["memory.usage_in_bytes", "memory.limit_in_bytes", "total_inactive_file"]
        };
        // Without the controller, the cgroup exists but this file does not.
        let Ok(usage) = files.read(usage).trim().parse::<u64>() else { return (cpu, None) };
        let memory = usage.saturating_sub(files.entry("memory.stat", cache));
        (cpu, Some((memory, Some(files.number(limit)).filter(|limit| *limit < NO_LIMIT).unwrap_or(0))))
    }

    /// Returns the share of a cgroup's memory limit that is not page cache, which fills any limit in time.
    pub fn memory_share(&self, cgroups: &str) -> Option<f64> {
        let (files, v2) = self.files("memory", cgroups)?;
        let [limit, anonymous, shared] =
            if v2 { ["memory.max", "anon", "shmem"] } else { ["memory.limit_in_bytes", "total_rss", "total_shmem"] };
        let limit = Some(files.number(limit)).filter(|limit| (1..NO_LIMIT).contains(limit))?;
        let stat = files.read("memory.stat");
        Some((entry(&stat, anonymous) + entry(&stat, shared)) as f64 / limit as f64)
    }

    /// Returns the throttling and pressure of a process's cgroups.
    pub fn waits(&self, cgroups: &str) -> Waits {
        let mut waits = Waits::default();
        if let Some((files, _)) = self.files("cpu", cgroups) {
            let stat = files.read("cpu.stat");
            waits.periods = entry(&stat, "nr_periods");
            waits.throttled_periods = entry(&stat, "nr_throttled");
            // The second file, since Linux 6.6, includes the limits of parents, such as a pod's.
            waits.throttled_nanos = throttled_nanos(&stat).max(throttled_nanos(&files.read("cpu.stat.local")));
        }
        // No controller has this name: pressure is always in the v2 hierarchy.
        if let Some((files, _)) = self.files("pressure", cgroups) {
            waits.pressure_nanos = ["cpu.pressure", "memory.pressure", "io.pressure"].map(|file| files.stalled(file));
        }
        waits
    }

    /// Returns the resource usage of a process's cgroups. Unreadable values are 0.
    pub fn usage(&self, cgroups: &str) -> v1::ContainerStats {
        let files = |controller| self.files(controller, cgroups);
        let (cpu_usage_nanos, memory) = self.cpu_and_memory(cgroups);
        let (memory_bytes, memory_limit_bytes) = memory.unwrap_or_default();
        let mut stats = v1::ContainerStats { cpu_usage_nanos, memory_bytes, memory_limit_bytes, ..Default::default() };
        if let Some((files, _)) = files("cpu") {
            stats.cpu_throttled_nanos = throttled_nanos(&files.read("cpu.stat"));
        }
        if let Some((files, _)) = files("pids") {
            (stats.pids, stats.pids_limit) = (files.number("pids.current"), files.number("pids.max"));
        }
        if let Some((files, v2)) = files("blkio") {
            (stats.block_read_bytes, stats.block_write_bytes) =
                if v2 { files.io_v2("io.stat") } else { files.io_v1("blkio.throttle.io_service_bytes_recursive") };
        }
        stats
    }
}

/// The files of one cgroup.
struct Files(PathBuf);

impl Files {
    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.join(file)).unwrap_or_default()
    }

    /// Reads a file that consists of one number; "max" is 0.
    fn number(&self, file: &str) -> u64 {
        parsed(self.read(file).trim())
    }

    /// Reads the value of `name` from a file with one name and number per line.
    fn entry(&self, file: &str, name: &str) -> u64 {
        entry(&self.read(file), name)
    }

    /// Reads the total of a line like `some avg10=0.00 total=12`, in nanoseconds.
    fn stalled(&self, file: &str) -> u64 {
        let text = self.read(file);
        let some = text.lines().find_map(|line| line.strip_prefix("some ")?.split_once("total="));
        some.map_or(0, |(_, micros)| parsed::<u64>(micros) * 1000)
    }

    /// Sums bytes read and written over lines like `8:0 rbytes=1 wbytes=2 rios=3`.
    fn io_v2(&self, file: &str) -> (u64, u64) {
        let text = self.read(file);
        let sum = |name| text.split_whitespace().filter_map(|word| word.strip_prefix(name)).map(parsed::<u64>).sum();
        (sum("rbytes="), sum("wbytes="))
    }

    /// Sums bytes read and written over lines like `8:0 Read 1`.
    fn io_v1(&self, file: &str) -> (u64, u64) {
        let text = self.read(file);
        let sum = |name| {
            let lines = text.lines().filter_map(|line| line.split_once(' ')?.1.strip_prefix(name));
            lines.map(parsed::<u64>).sum()
        };
        (sum("Read "), sum("Write "))
    }
}

fn entry(text: &str, name: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).map_or(0, parsed)
}

/// Returns the throttled time in the `cpu.stat` of cgroup v1 or v2.
fn throttled_nanos(stat: &str) -> u64 {
    entry(stat, "throttled_time") + entry(stat, "throttled_usec") * 1000
}

fn parsed<T: FromStr + Default>(text: &str) -> T {
    text.trim().parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(directory: &Path, files: &[(&str, &str)]) {
        fs::create_dir_all(directory).expect("a directory");
        for (name, text) in files {
            fs::write(directory.join(name), text).expect("writable");
        }
    }

    #[test]
    fn missing_controllers_are_found_in_each_layout() {
        let root = tempfile::tempdir().expect("a directory");
        let v2 = format!("1 2 0:3 / {} rw - cgroup2 none rw\n", root.path().display());
        let v1 = |options: &str| format!("1 2 0:3 / /sys/fs/cgroup/x rw - cgroup none rw,{options}\n");
        let present =
            |mounts: &[&str]| ["cpu", "memory", "pids"].map(|it| Hierarchies::parse(&mounts.concat()).has(it));
        // Raspberry Pi OS.
        write(root.path(), &[("cgroup.controllers", "cpuset cpu io pids\n")]);
        assert_eq!(present(&[&v2]), [true, false, true]);
        assert_eq!(Hierarchies::parse(&v2).cpu_and_memory("0::/\n").1, None);
        assert_eq!(present(&[&v2, &v1("name=systemd")]), [true, false, true]);
        assert_eq!(present(&[&v2, &v1("cpuset"), &v1("memory")]), [false, true, false]);
    }

    #[test]
    fn throttling_and_pressure_are_read_in_each_layout() {
        let root = tempfile::tempdir().expect("a directory");
        let at = |path: &str| root.path().join(path);
        let read = || Hierarchies::beside(&at("unified"), "cpu,memory").waits(&everywhere(Path::new("/a"), "cpu"));
        assert_eq!(read(), Waits::default(), "the cgroup is gone");
        let pressure = "some avg10=1.00 avg60=0.20 avg300=0.04 total=9\nfull avg10=0.00 total=4\n";
        let stat = "nr_periods 5\nnr_throttled 3\nthrottled_usec 70\n";
        write(&at("unified/a"), &[("cpu.stat", stat), ("memory.pressure", pressure)]);
        let v2 = Waits { throttled_nanos: 70_000, periods: 5, throttled_periods: 3, pressure_nanos: [0, 9000, 0] };
        assert_eq!(read(), v2);
        write(&at("unified/a"), &[("cpu.stat.local", "throttled_usec 90\n")]);
        assert_eq!(read(), Waits { throttled_nanos: 90_000, ..v2 }, "a parent's limit");
        write(&at("cpu"), &[("tasks", "")]);
        write(&at("cpu/a"), &[("cpu.stat", "nr_periods 8\nnr_throttled 3\nthrottled_time 11\n")]);
        assert_eq!(read(), Waits { throttled_nanos: 11, periods: 8, ..v2 }, "hybrid");
    }

    #[test]
    fn cgroup_v2_usage_is_read() {
        let root = tempfile::tempdir().expect("a directory");
        let at = root.path().display();
        // As in a container: the mount's root is not the hierarchy's root.
        let hierarchies = Hierarchies::parse(&format!(
            "22 1 0:20 / /proc rw - proc proc rw\n30 22 0:26 /pod {at} rw,nosuid shared:4 - cgroup2 cgroup rw,nsdelegate\n"
        ));
        write(
            &root.path().join("warren/abc"),
            &[
                ("cpu.stat", "usage_usec 1500\nuser_usec 1000\nnr_throttled 2\nthrottled_usec 70\n"),
                ("memory.current", "5000\n"),
                ("memory.max", "max\n"),
                ("memory.stat", "anon 1\ninactive_file 2000\n"),
                ("pids.current", "3\n"),
                ("pids.max", "40\n"),
                ("io.stat", "8:0 rbytes=10 wbytes=20 rios=1 wios=1\n8:16 rbytes=1 wbytes=2 dbytes=9\n"),
            ],
        );
        let expected = v1::ContainerStats {
            cpu_usage_nanos: 1_500_000,
            cpu_throttled_nanos: 70_000,
            memory_bytes: 3000,
            pids: 3,
            pids_limit: 40,
            block_read_bytes: 11,
            block_write_bytes: 22,
            ..Default::default()
        };
        assert_eq!(hierarchies.usage("0::/pod/warren/abc\n"), expected);
        assert_eq!(hierarchies.usage("0::/elsewhere\n"), v1::ContainerStats::default());
    }

    #[test]
    fn cgroup_v1_usage_is_read_in_hybrid_mode() {
        let root = tempfile::tempdir().expect("a directory");
        let at = root.path().display();
        let mount =
            |name: &str, kind: &str, options: &str| format!("1 2 0:3 / {at}/{name} rw - {kind} none {options}\n");
        let mounts = [
            mount("unified", "cgroup2", "rw"),
            mount("cpu", "cgroup", "rw,cpu,cpuacct"),
            mount("memory", "cgroup", "rw,memory"),
            mount("pids", "cgroup", "rw,pids"),
            mount("blkio", "cgroup", "rw,blkio"),
        ];
        let path = |controller: &str| root.path().join(controller).join("warren/abc");
        write(&path("cpu"), &[("cpuacct.usage", "123456\n"), ("cpu.stat", "nr_periods 1\nthrottled_time 99\n")]);
        write(
            &path("memory"),
            &[
                ("memory.usage_in_bytes", "9000\n"),
                ("memory.limit_in_bytes", "9223372036854771712\n"),
                ("memory.stat", "inactive_file 1\ntotal_inactive_file 4000\n"),
            ],
        );
        write(&path("pids"), &[("pids.current", "5\n"), ("pids.max", "max\n")]);
        let io = "8:0 Read 100\n8:0 Write 7\n8:0 Sync 107\n8:16 Read 1\nTotal 108\n";
        write(&path("blkio"), &[("blkio.throttle.io_service_bytes_recursive", io)]);
        let cgroups = "9:name=systemd:/\n7:blkio:/warren/abc\n5:pids:/warren/abc\n4:memory:/warren/abc\n\
            1:cpu,cpuacct:/warren/abc\n0::/warren/abc\n";
        let expected = v1::ContainerStats {
            cpu_usage_nanos: 123_456,
            cpu_throttled_nanos: 99,
            memory_bytes: 5000,
            pids: 5,
            block_read_bytes: 101,
            block_write_bytes: 7,
            ..Default::default()
        };
        assert_eq!(Hierarchies::parse(&mounts.concat()).usage(cgroups), expected);
    }
}
