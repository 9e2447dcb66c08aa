//! The packages of `cargo xtask dist` under a real systemd, and in a real Kubernetes cluster. `cargo xtask platforms`
//! fetches Kubernetes, builds the packages, and runs these tests.

mod kubernetes;
mod ssh;

use std::{fs, path::Path, process::Command, rc::Rc};

use warren_tests::{EXIT_ON_SIGTERM, Metrics, Output, Process, World, find, image_name, run, until};

const TARGET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target");
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Address of the machine.
const ADDRESS: &str = "192.0.2.1";

/// Moves the shell into a new cgroup `$CGROUP/$NAME` in each hierarchy, and executes its arguments.
const IN_CGROUPS: &str = r#"for hierarchy in $(findmnt --raw --noheadings --types cgroup,cgroup2 --output TARGET); do
    for cgroup in "$hierarchy$CGROUP" "$hierarchy$CGROUP/$NAME"; do
        [ -d "$cgroup" ] && continue
        mkdir "$cgroup"
        case $hierarchy in */cpuset) cp "$hierarchy/cpuset.cpus" "$hierarchy/cpuset.mems" "$cgroup" ;; esac
    done
    echo $$ >"$cgroup/cgroup.procs"
done
exec "$@""#;

/// Those that systemd needs besides mounts and a hostname.
const SYSTEMD_NAMESPACES: &[&str] = &["--pid", "--ipc", "--cgroup"];

/// Returns the path of the .deb.
fn package() -> String {
    format!("{TARGET}/dist/warren_{VERSION}_{}.deb", run("dpkg", &["--print-architecture"]).succeeded().trim())
}

/// Processes with namespaces and cgroups of their own. They are killed when this is dropped.
struct Machine {
    _unshare: Process,
    /// ID of the first process in the namespaces.
    first: String,
    environment: Vec<(&'static str, String)>,
    world: Rc<World>,
}

impl Machine {
    /// Runs `script` in new namespaces of these kinds, as options of `unshare`, and in the world's network.
    fn boot(name: &str, namespaces: &[&str], script: &str) -> Self {
        let world = World::empty(name);
        let network = format!(
            "ip link add eth0 type veth peer name eth1; ip address add {ADDRESS}/24 dev eth0
             ip link set eth0 up; ip link set eth1 up; ip route add default dev eth0"
        );
        let _ = run("sh", &["-ec", &network]).succeeded();
        Self::start(&Rc::new(world), "node-0", None, namespaces, script)
    }

    /// Starts one of a world's machines, in the world's network or in a named one.
    fn start(world: &Rc<World>, name: &str, network: Option<&str>, namespaces: &[&str], script: &str) -> Self {
        let (home, image) = (world.path(name).display().to_string(), world.path("demo.tar"));
        fs::create_dir(&home).expect("writable");
        warren_demo_image::write(&find("busybox"), &image).expect("an archive");
        let environment = vec![
            ("PATH", format!("{TARGET}/tools/kubernetes/bin:{TARGET}/tools/helm/bin:/usr/sbin:/usr/bin")),
            ("KUBECONFIG", format!("{home}/kubeconfig")),
            ("HOME", home.clone()),
            ("ADDRESS", ADDRESS.to_owned()),
            ("NODE", include_str!("platforms_node.sh").to_owned()),
            ("CGROUP", world.cgroup_parent()),
            ("IMAGE", image.display().to_string()),
            ("IMAGE_NAME", image_name().to_owned()),
            ("AGENT_IMAGE", format!("{TARGET}/dist/warren-agent-image-{VERSION}.tar")),
            ("CHART", format!("{TARGET}/dist/warren-agent-{VERSION}.tgz")),
            ("PACKAGE", package()),
            ("NAME", name.to_owned()),
            ("SERVER_TOOLS", format!("{TARGET}/tools/server")),
        ];
        let mut command = Command::new("sh");
        command.args(["-ec", IN_CGROUPS, "sh"]);
        if let Some(network) = network {
            command.arg("nsenter").arg(format!("--net=/run/netns/{network}"));
        }
        command.args(["unshare", "--fork", "--kill-child", "--mount", "--uts"]).args(namespaces);
        command.args(["sh", "-c", script]).current_dir(&home).env_clear().envs(environment.clone());
        let mut unshare = Process::start(name, &mut command, world.directory.path());
        let id = unshare.id();
        let first = until("the namespaces exist", || {
            assert!(unshare.is_running());
            let is_unshare = fs::read_to_string(format!("/proc/{id}/comm")).ok()? == "unshare\n";
            let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok().filter(|_| is_unshare)?;
            children.split_whitespace().next().map(str::to_owned)
        });
        Self { _unshare: unshare, first, environment, world: Rc::clone(world) }
    }

    /// Runs a shell script in the machine's namespaces.
    fn try_run(&self, script: &str) -> Output {
        let mut command = Command::new(find("nsenter"));
        command
            .args(["--all", "--target", &self.first, "sh", "-ec", script])
            .env_clear()
            .envs(self.environment.clone());
        World::run(&mut command)
    }

    /// Runs a script that must succeed, and returns its output.
    fn run(&self, script: &str) -> String {
        self.try_run(script).succeeded()
    }

    /// Repeats a script until it succeeds, and returns its output.
    fn retry(&self, script: &str) -> String {
        until(script, || Some(self.try_run(script)).filter(|output| output.code == 0)).stdout
    }

    /// Waits until the sum of a metric's series with these labels is `expected`. `address` is expanded by the shell.
    fn until_sum(&self, address: &str, metric: &str, labels: &[&str], expected: f64) {
        until(&format!("{metric}{labels:?} is {expected}"), || {
            let text = self.try_run(&format!("curl --silent --max-time 10 http://{address}/metrics")).stdout;
            (Metrics::parse(&text).sum(metric, labels) == expected).then_some(())
        });
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.try_run("journalctl --lines 40 || :; kubectl get pods,events -A | head -100; tail -n 5 ~/*/*.log ~/*/log/pods/*/*/* || :").stdout);
        }
        // Mounts and pinned programs disappear with the namespaces.
        for cgroup in self.world.cgroups() {
            let _ = fs::write(cgroup.join("cgroup.kill"), "1");
        }
        until("all processes have ended", || self.world.cgroups().iter().all(|cgroup| remove(cgroup)).then_some(()));
    }
}

/// Removes a cgroup with all below it. Returns false while it has processes.
fn remove(cgroup: &Path) -> bool {
    let entries = fs::read_dir(cgroup).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.filter(|path| path.is_dir()).all(|below| remove(&below)) && fs::remove_dir(cgroup).is_ok()
}

const STARTS: &str = "warren_container_start_duration_seconds_count";

/// Checks that a unit runs with its system call filter, and has not crashed.
fn check_unit(machine: &Machine, unit: &str) {
    let status = machine.run(&format!("cat /proc/$(systemctl show --value --property MainPID {unit})/status"));
    assert!(status.contains("Seccomp:\t2\n"), "{unit}: {status}");
    assert_eq!(machine.run(&format!("systemctl show --value --property NRestarts {unit}")), "0\n", "{unit}");
}

/// Removes the package, and checks that nothing is left.
fn purge(machine: &Machine) {
    let left = machine.run(
        "dpkg --purge warren >&2
         pgrep --list-full warren || :; grep warren /proc/self/mountinfo || :
         nft list tables; systemctl --failed --no-legend; ip -oneline link | grep -v ': lo:\\|: eth' || :
         find /run /var/lib /etc/systemd /sys/fs/bpf /sys/fs/cgroup -maxdepth 3 -name '*warren*' -not -path '*/containerd/*'",
    );
    assert_eq!(left, "");
}

#[test]
#[ignore = "run by `cargo xtask platforms`"]
fn the_hardened_units_work_under_systemd() {
    let machine = Machine::boot("systemd", SYSTEMD_NAMESPACES, include_str!("platforms_systemd.sh"));
    machine.retry("systemctl is-active multi-user.target");
    machine
        .run("dpkg --install /mnt/warren.deb; systemctl enable --now warren-agent warren-manager; warren cluster init");
    machine.retry("curl --fail localhost:9464/ready && curl --fail localhost:9465/ready");
    machine.run(&format!(
        "warren image import /mnt/image.tar; warren secret create key /etc/hostname; warren volume create data
         warren service create web --image $IMAGE_NAME --user 1000 --secret key --publish 8080:8000 --wait \
             --mount type=volume,source=data,target=/data -- sh -c \"$(cat <<'END'\n\
         echo hello >/tmp/index.html; httpd -p 8000 -h /tmp; {EXIT_ON_SIGTERM}\nEND\n)\"
         warren ingress create site --service web --port 8000; warren cluster backup /tmp/backup"
    ));
    let works = "curl --fail --max-time 3 localhost && curl --fail --max-time 3 $ADDRESS:8080 && \
                 warren container exec web-1 cat /run/secrets/key";
    assert_eq!(machine.retry(works), "hello\nhello\nnode-0\n");
    machine.until_sum("localhost:9464", STARTS, &["source=\"kernel\""], 1.0);
    check_unit(&machine, "warren-agent");
    check_unit(&machine, "warren-manager");
    let processes = || machine.run("pgrep --exact httpd; pgrep --exact warren-ingress");
    let before = processes();
    for disturbance in [
        "systemctl restart warren-agent",
        "systemctl restart warren-manager",
        "systemctl restart containerd",
        "systemctl kill --signal KILL --kill-whom main warren-agent",
        "dpkg --install /mnt/warren.deb",
    ] {
        machine.run(disturbance);
        machine.retry(works);
        assert_eq!(processes(), before, "{disturbance}");
    }
    purge(&machine);

    machine.run("dpkg --install /mnt/warren.deb; systemctl enable --now warren-observe");
    machine.retry("curl --fail localhost:9465/ready");
    machine.run(
        "ctr images import /mnt/image.tar
         ctr run --detach --null-io --label nerdctl/name=api $IMAGE_NAME api sleep 600",
    );
    machine.until_sum("localhost:9465", STARTS, &["workload=\"api\""], 1.0);
    check_unit(&machine, "warren-observe");
    machine.run("systemctl restart warren-observe");
    machine.until_sum("localhost:9465", STARTS, &["workload=\"api\""], 1.0);
    machine.run("ctr tasks rm --force api");
    purge(&machine);
}
