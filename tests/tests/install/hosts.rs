//! The .deb on Debian 13 in QEMU: systemd, cgroup v2 alone, AppArmor, runc and crun. `cargo xtask test --part hosts`
//! makes the disk and the packages, and runs these tests.

mod lifetime;
mod promises;

use std::{
    env, fs,
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant, UNIX_EPOCH},
};

use warren_tests::{Metrics, Output, Process, SshClient, World, find, run, until_within};

/// The machine's address, and that of the test on its network.
const ADDRESS: &str = "198.51.100.1";
const GATEWAY: &str = "198.51.100.254";
/// The longest wait for anything on an emulated processor.
const MAX_WAIT: Duration = Duration::from_secs(1200);
/// Without `norandmaps`, QEMU would translate a program again each time it is started.
const PARAMETERS: &str = "root=/dev/vda rw console=ttyS0 quiet mitigations=off norandmaps init_on_alloc=0";

/// A virtual machine, whose disk keeps its changes until this is dropped.
struct Server {
    _qemu: Process,
    booted_at: Instant,
    world: World,
}

impl Server {
    fn boot(name: &str) -> Self {
        let world = World::empty(name);
        warren_demo_image::write(&find("busybox"), &world.path("demo.tar")).expect("an archive");
        let network = format!("ip tuntap add wire mode tap; ip address add {GATEWAY}/24 dev wire; ip link set wire up");
        let _ = run("sh", &["-ec", &network]).succeeded();

        // With a second processor, Linux 6.12 crashes in QEMU 7.2 at times.
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args("-machine q35 -cpu qemu64 -smp 1 -m 2000 -accel tcg -nographic".split(' '));
        // Its clock counts 2 ns for each instruction, so its timeouts and idle work do not depend on this machine's speed.
        qemu.args(["-icount", "shift=1"]);
        qemu.args(["-kernel", "vmlinuz", "-initrd", "initrd.img", "-append", PARAMETERS]);
        qemu.args(["-drive", "file=disk,if=virtio,format=raw,snapshot=on"]);
        qemu.args(["-nic", "tap,ifname=wire,script=no,downscript=no,model=virtio-net-pci"]);
        qemu.current_dir(provided("WARREN_SYSTEM"));
        let qemu = Process::start("console", &mut qemu, world.directory.path());
        let server = Self { _qemu: qemu, booted_at: Instant::now(), world };
        server.retry("systemctl is-system-running");
        server
    }

    /// Runs a script as root, with this input.
    fn exchange(&self, script: &str, input: &[u8]) -> io::Result<Output> {
        let address = format!("{ADDRESS}:23").parse().expect("an address");
        let mut shell = TcpStream::connect_timeout(&address, Duration::from_secs(10))?;
        shell.set_read_timeout(Some(MAX_WAIT))?;
        let quoted = script.replace('\'', r"'\''");
        let line = format!(r"bash -ec '{quoted}' 2>/run/stderr.$$; printf '\0%d\0' $?; exec cat /run/stderr.$$");
        shell.write_all(&[line.as_bytes(), b"\n", input].concat())?;
        shell.shutdown(Shutdown::Write)?;

        let mut answer = String::new();
        shell.read_to_string(&mut answer)?;
        let [stderr, code, stdout] = answer.rsplitn(3, '\0').collect::<Vec<_>>()[..] else {
            return Err(io::Error::other(format!("the shell has ended early: {answer}")));
        };
        Ok(Output { code: code.parse().map_err(io::Error::other)?, stdout: stdout.into(), stderr: stderr.into() })
    }

    fn try_run(&self, script: &str) -> Output {
        eprintln!("[{} s] {}", self.booted_at.elapsed().as_secs(), script.lines().next().unwrap_or_default());
        self.exchange(script, &[]).expect("the machine answers")
    }

    /// Runs a script that must succeed, and returns its output.
    fn run(&self, script: &str) -> String {
        self.try_run(script).succeeded()
    }

    /// Repeats a script until it succeeds, and returns its output.
    fn retry(&self, script: &str) -> String {
        until_within(MAX_WAIT, script, || self.exchange(script, &[]).ok().filter(|output| output.code == 0)).stdout
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let script = format!("install -D -m 644 /dev/null {path}; cat >{path}");
        let _ = self.exchange(&script, content.as_ref()).expect("the machine answers").succeeded();
    }

    /// Installs or upgrades Warren, by hand.
    fn install(&self, package: &Path) {
        self.write("/tmp/warren.deb", fs::read(package).expect("a package"));
        self.run("apt-get install --yes /tmp/warren.deb");
    }

    /// Forms a cluster of this machine.
    fn init(&self) {
        self.run("systemctl enable --now warren-agent warren-manager; warren cluster init --wait --timeout 300");
        self.wait_ready();
    }

    /// Installs Warren and forms a cluster, as docs/get-started.md says.
    fn init_through_ssh(&self, package: &Path) {
        let client = SshClient::new(&self.world);
        self.write("/root/.ssh/authorized_keys", client.public_key());
        // Its clock falls behind while it is busy, also from here on, and the command tolerates 10 s either way.
        self.run(&format!("date --set @{}", UNIX_EPOCH.elapsed().expect("it is later").as_secs() + 10));
        let mut warren = client.warren();
        warren
            .args(["cluster", "init", "--ssh", &format!("root@{ADDRESS}"), "--timeout", "300s", "--package"])
            .arg(package);
        let mut init = Process::start("init", &mut warren, self.world.directory.path());
        until_within(2 * MAX_WAIT, "the command ends", || (!init.is_running()).then_some(()));
        let log = init.log();
        assert!(init.wait().success(), "{log}");
        self.wait_ready();
    }

    fn wait_ready(&self) {
        self.retry("curl --fail localhost:9465/ready");
    }

    fn metrics(&self) -> Metrics {
        Metrics::parse(&self.run("curl --silent --fail localhost:9465/metrics"))
    }

    /// Reboots with `systemctl`, and waits until the machine has booted.
    fn reboot(&self) {
        let boot = self.run("cat /proc/sys/kernel/random/boot_id");
        // The shell may be stopped before it has answered.
        let _ = self.exchange("systemctl reboot", &[]);
        self.retry(&format!("! grep {} /proc/sys/kernel/random/boot_id", boot.trim()));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let diagnosis = "journalctl --lines 120 --boot all || :; warren service ls --all-stacks; warren node ls";
        if std::thread::panicking()
            && let Ok(output) = self.exchange(diagnosis, &[])
        {
            eprintln!("{}{}", output.stdout, output.stderr);
        }
    }
}

/// Returns a path that xtask has put into a variable.
fn provided(variable: &str) -> PathBuf {
    env::var_os(variable).unwrap_or_else(|| panic!("{variable} is set by `cargo xtask test --part hosts`")).into()
}
