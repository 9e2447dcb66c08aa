//! Settings of a service's containers, compared with what the kernel reports for the running container.

use std::{
    fs,
    time::{Duration, Instant},
};

use warren_tests::{Cli as _, Inside, Process, World, image_name, until};

#[test]
fn process_settings_of_a_service_are_applied() {
    let world = World::with_warren("process");
    let options = [
        "--env",
        "COLOUR=red",
        "--workdir",
        "/tmp",
        "--user",
        "demo",
        "--hostname",
        "box.example",
        "--ulimit",
        "nofile=100:200",
        "--ulimit",
        "core=0",
        "--sysctl",
        "net.core.somaxconn=77",
        "--sysctl",
        "kernel.shm_rmid_forced=1",
        "--container-label",
        "team=blue",
        "--label",
        "whole=service",
    ];
    let inside = Inside::of(&world, "said", &options);
    let env = inside.proc("environ");
    for variable in ["COLOUR=red", "HOME=/tmp", "HOSTNAME=box.example", "PATH=/bin"] {
        assert!(env.split('\0').any(|known| known == variable), "{variable} is not in {env}");
    }
    assert!(inside.proc("cmdline").starts_with("sh\0-c\0trap"), "{}", inside.proc("cmdline"));
    let directory = fs::read_link(format!("/proc/{}/cwd", inside.pid)).expect("a link");
    assert_eq!(directory, std::path::Path::new("/tmp"));
    assert_eq!(inside.status("Uid"), "1000 1000 1000 1000");
    assert_eq!(inside.status("Gid"), "1000 1000 1000 1000");
    assert_eq!(inside.status("Groups"), "100");
    assert_eq!((inside.status("NoNewPrivs"), inside.status("Seccomp")), ("1".to_owned(), "2".to_owned()));
    assert_eq!(inside.enter(&["uname", "-n"]), "box.example");
    let limits = inside.proc("limits");
    let limit = |name: &str| {
        let line = limits.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("no {name}"));
        line[name.len()..].split_whitespace().take(2).collect::<Vec<_>>().join(" ")
    };
    assert_eq!((limit("Max open files"), limit("Max core file size")), ("100 200".to_owned(), "0 0".to_owned()));
    assert_eq!(inside.enter(&["cat", "/proc/sys/net/core/somaxconn"]), "77");
    assert_eq!(inside.enter(&["cat", "/proc/sys/kernel/shm_rmid_forced"]), "1");
    let record = world.ctr(&["containers", "info", &inside.id]).succeeded();
    assert!(record.contains("\"team\": \"blue\""), "{record}");
    let service = world.warren(&["service", "inspect", "said", "--format", "json"]).succeeded();
    assert!(service.contains("\"whole\": \"service\""), "{service}");

    // Without a limit, the number of open files is the maximum that the kernel and the agent's own limit allow.
    let unlimited = Inside::of(&world, "unlimited", &["--ulimit", "nofile=-1"]).proc("limits");
    let files = unlimited.lines().find_map(|line| line.strip_prefix("Max open files")).expect("a limit");
    let [soft, hard] = [0, 1].map(|at| files.split_whitespace().nth(at));
    assert!(soft == hard && hard.is_some_and(|hard| hard.parse::<u64>().is_ok_and(|hard| hard > 10_000)), "{files}");

    // The defaults without these options.
    let plain = Inside::of(&world, "plain", &[]);
    assert_eq!(plain.status("Uid"), "0 0 0 0");
    assert_eq!(plain.enter(&["uname", "-n"]), plain.id[..12]);
    let directory = fs::read_link(format!("/proc/{}/cwd", plain.pid)).expect("a link");
    assert_eq!(directory, std::path::Path::new("/"));
    assert_ne!(plain.enter(&["cat", "/proc/sys/net/core/somaxconn"]), "77");
}

#[test]
fn capabilities_devices_and_privileged_mode_are_applied() {
    const NET_ADMIN: u64 = 1 << 12;
    const CHOWN: u64 = 1;
    let mut world = World::with_containerd("may");
    let mut manager = world.manager_command();
    manager.arg("--allow-privileged");
    world.start_manager_as(manager);
    world.start_agent(&["--allow-privileged"]);
    world.wait_ready();
    let effective = |inside: &Inside| u64::from_str_radix(&inside.status("CapEff"), 16).expect("a mask");

    let plain = effective(&Inside::of(&world, "plain", &[]));
    assert_eq!((plain & CHOWN, plain & NET_ADMIN), (CHOWN, 0));
    let added = Inside::of(&world, "added", &["--cap-add", "NET_ADMIN", "--cap-drop", "CAP_CHOWN"]);
    assert_eq!((effective(&added) & CHOWN, effective(&added) & NET_ADMIN), (0, NET_ADMIN));
    let only = Inside::of(&world, "only", &["--cap-add", "net_admin", "--cap-drop", "ALL"]);
    assert_eq!(effective(&only), NET_ADMIN);
    // With a user other than root, capabilities that are added by name also apply to child processes; setuid programs
    // have no effect unless `--no-new-privileges` is off.
    let user = Inside::of(&world, "user", &["--user", "demo", "--cap-add", "NET_ADMIN"]);
    assert_eq!((effective(&user), user.status("CapAmb")), (NET_ADMIN, format!("{NET_ADMIN:016x}")));
    let (_, said) = user.shell(&world, "sh -c 'grep CapEff /proc/self/status'");
    assert!(said.contains(&format!("{NET_ADMIN:016x}")), "{said}");
    // A setuid program of root runs as root, or as the user if new privileges are disabled.
    let setuid = "cp /run/warren/init /tmp/setuid && chmod 4755 /tmp/setuid";
    for (name, switch, line, uids) in [
        ("stays", "--no-new-privileges=true", "/tmp/setuid\0--\0sleep\x007771\0", "1000 1000 1000 1000"),
        ("changes", "--no-new-privileges=false", "/tmp/setuid\0--\0sleep\x007772\0", "1000 0 0 0"),
    ] {
        let inside = Inside::of(&world, name, &[switch, "--init"]);
        assert_eq!(inside.shell(&world, setuid).0, 0);
        let mut exec = world.warren_command();
        exec.args(["container", "exec", "--user", "demo", &inside.id, "--"]);
        let exec = Process::start("exec", exec.args(line.trim_end_matches('\0').split('\0')), world.directory.path());
        let pid = until("it runs", || {
            let processes = fs::read_dir("/proc").expect("a directory").flatten();
            let is_it =
                |entry: &fs::DirEntry| fs::read_to_string(entry.path().join("cmdline")).is_ok_and(|l| l == line);
            processes.into_iter().find(is_it).and_then(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        });
        assert_eq!(Inside { pid, ..inside }.status("Uid"), uids, "{name}");
        drop(exec);
    }
    // An added capability also permits the system calls that it is for.
    let admin = Inside::of(&world, "admin", &["--cap-add", "SYS_ADMIN"]);
    assert_eq!(admin.shell(&world, "mount -t tmpfs none /tmp").0, 0);
    assert_ne!(only.shell(&world, "mount -t tmpfs none /tmp").0, 0);

    let device = Inside::of(&world, "device", &["--device", "/dev/fuse:/dev/melt:r"]);
    assert_eq!(device.shell(&world, "test -c /dev/melt && : < /dev/melt").0, 0);
    assert_ne!(device.shell(&world, ": > /dev/melt").0, 0, "it may only be read");
    assert_ne!(only.shell(&world, "test -e /dev/fuse").0, 0);

    let privileged = Inside::of(&world, "privileged", &["--privileged"]);
    let own = fs::read_to_string("/proc/self/status").expect("readable");
    let own = own.lines().find_map(|line| line.strip_prefix("CapPrm:\t")).expect("a mask").to_owned();
    assert_eq!(privileged.status("CapEff"), own);
    assert_eq!((privileged.status("NoNewPrivs"), privileged.status("Seccomp")), ("0".to_owned(), "0".to_owned()));
    assert_eq!(privileged.shell(&world, "test -c /dev/fuse && : > /dev/fuse && test -w /proc/sys").0, 0);
}

/// Whether the kernel stores a memory reservation. With cgroup v1, recent kernels accept the value and ignore it.
fn has_soft_limits(world: &World) -> bool {
    let file = format!("/sys/fs/cgroup/memory{}/memory.soft_limit_in_bytes", world.cgroup_parent());
    let limit = (1u64 << 30).to_string();
    let is_v2 = !fs::exists(&file).expect("accessible");
    is_v2 || {
        fs::write(&file, &limit).expect("writable");
        fs::read_to_string(&file).expect("readable").trim() == limit
    }
}

#[test]
fn limits_and_reservations_reach_the_kernel() {
    let world = World::with_warren("limits");
    let options = [
        "--limit-cpu",
        "0.5",
        "--limit-memory",
        "64M",
        "--reserve-cpu",
        "0.25",
        "--reserve-memory",
        "32M",
        "--limit-pids",
        "20",
    ];
    let inside = Inside::of(&world, "limited", &options);
    let memory = inside.cgroup(&world, "memory", "memory.limit_in_bytes", "memory.max");
    assert_eq!(memory, (64 << 20).to_string());
    let reserved = inside.cgroup(&world, "memory", "memory.soft_limit_in_bytes", "memory.low");
    if has_soft_limits(&world) {
        assert_eq!(reserved, (32 << 20).to_string());
    }
    assert_eq!(inside.cgroup(&world, "pids", "pids.max", "pids.max"), "20");
    let quota = inside.cgroup(&world, "cpu", "cpu.cfs_quota_us", "cpu.max");
    assert!(quota == "50000" || quota == "50000 100000", "{quota}");
    // A quarter more than without a reservation, under cgroup v1 or v2.
    let weight = inside.cgroup(&world, "cpu", "cpu.shares", "cpu.weight");
    assert!(["1280", "125"].contains(&weight.as_str()), "{weight}");
    let (_, said) = inside.shell(&world, "for i in $(seq 30); do sleep 5 & done; echo all");
    assert!(!said.contains("all"), "30 processes started under a limit of 20: {said}");
}

#[test]
fn mounts_of_a_service_are_applied() {
    let world = World::with_warren("mounts");
    let shared = world.path("shared");
    fs::create_dir(&shared).expect("writable");
    fs::write(shared.join("file"), "from the node").expect("writable");
    let bind = |target: &str, more: &str| format!("type=bind,source={},target={target}{more}", shared.display());
    let (writable, read_only) = (bind("/shared", ""), bind("/deep/er/down", ",readonly"));
    let options = [
        "--mount",
        &writable,
        "--mount",
        &read_only,
        "--mount",
        "type=tmpfs,target=/scratch,size=1M,mode=700",
        "--read-only",
    ];
    let inside = Inside::of(&world, "mounted", &options);
    assert_eq!(inside.shell(&world, "cat /deep/er/down/file").1, "from the node");
    assert_ne!(inside.shell(&world, "touch /deep/er/down/no").0, 0);
    assert_eq!(inside.shell(&world, "echo back > /shared/answer").0, 0);
    assert_eq!(fs::read_to_string(shared.join("answer")).expect("written"), "back\n");
    let scratch = inside.mount("/scratch");
    for part in ["tmpfs", "size=1024k", "mode=700", "nodev", "nosuid", "noexec"] {
        assert!(scratch.contains(part), "{part} is not in {scratch}");
    }
    assert_eq!(inside.shell(&world, "echo x > /scratch/y").0, 0);
    let (code, said) = inside.shell(&world, "touch /etc/no");
    assert!(code != 0 && said.contains("Read-only"), "{said}");
    let writable = Inside::of(&world, "plain", &[]);
    assert_eq!(writable.shell(&world, "touch /etc/yes").0, 0);
    // Mounts the node's devices, including the file systems below /dev.
    let devices = Inside::of(&world, "devices", &["--mount", "type=bind,source=/dev,target=/dev"]);
    assert_eq!(devices.shell(&world, "test -e /dev/pts/ptmx && test -d /dev/shm && cat /dev/null").0, 0);
    let own = Inside::of(&world, "shm", &["--mount", "type=tmpfs,target=/dev/shm,size=1M"]);
    assert!(own.mount("/dev/shm").contains("size=1024k"), "{}", own.mount("/dev/shm"));
}

#[test]
fn an_init_reaps_orphans_and_forwards_signals() {
    let world = World::with_warren("init");
    let inside = Inside::of(&world, "init", &["--init", "--stop-timeout", "60"]);
    assert!(inside.proc("cmdline").starts_with("/run/warren/init\0--\0sh\0"), "{}", inside.proc("cmdline"));
    // An orphan that exits remains a zombie unless the first process reaps it.
    assert_eq!(inside.shell(&world, "(sleep 0.1 &) ; sleep 0.5; ps | grep -c '[Zz] *sleep'").1.trim(), "0");
    let began = Instant::now();
    let _ = world.warren(&["service", "rm", "init", "--wait"]).succeeded();
    assert!(began.elapsed() < Duration::from_secs(50), "the signal did not reach the command");
}

#[test]
fn options_a_node_cannot_satisfy_are_reported() {
    let world = World::with_warren("cannot");
    for (name, options, words) in [
        ("device", &["--device", "/dev/none-such"][..], "device /dev/none-such of this node: No such file"),
        (
            "mount",
            &["--mount", "type=bind,source=/none/such,target=/x"],
            "mount /x: /none/such of this node: No such file",
        ),
        ("user", &["--user", "nobody-such"], "user: the image has no user \"nobody-such\""),
    ] {
        let mut arguments = vec!["service", "create", name, "--image", image_name(), "--restart", "never"];
        arguments.extend(options);
        let _ = world.warren(&arguments).succeeded();
        let message = until("it is refused", || {
            let containers = world.containers(name);
            let status = &containers.first()?["status"];
            (status["state"] == "CONTAINER_STATE_REJECTED").then(|| status["message"].to_string())
        });
        let message = message.replace("\\\"", "\"");
        assert!(message.contains(words), "{message}");
    }
    // Options that can be checked when the service is created are rejected then.
    for (field, options) in [
        ("--privileged", &["--privileged"][..]),
        ("--user", &["--user", "a b"]),
        ("--workdir", &["--workdir", "tmp"]),
        ("--hostname", &["--hostname", "a_b"]),
        ("--cap-add", &["--cap-add", "EVERYTHING"]),
        ("--cap-drop", &["--cap-drop", "EVERYTHING"]),
        ("--ulimit", &["--ulimit", "files=1"]),
        ("--sysctl", &["--sysctl", "kernel.panic=1"]),
        ("--sysctl", &["--sysctl", "net.core.somaxconn=many"]),
        ("--device", &["--device", "/etc/passwd"]),
        ("--mount target", &["--mount", "type=tmpfs,target=/proc/x"]),
        ("--limit-pids", &["--limit-pids", "-1"]),
        ("--container-label", &["--container-label", "warren.service=x"]),
        ("--stop-signal", &["--stop-signal", "NOPE"]),
    ] {
        let mut arguments = vec!["service", "create", "refused", "--image", image_name()];
        arguments.extend(options);
        let error = world.warren(&arguments).failed(2);
        assert!(error.starts_with(&format!("error: {field}: ")), "{error}");
    }
}
