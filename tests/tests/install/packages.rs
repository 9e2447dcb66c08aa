//! Warren is installed as a package, upgraded while it runs, and removed without a trace.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;
use warren_tests::{
    CONTAINERD_VERSIONS, Cli as _, EXIT_ON_SIGTERM, Output, World, find, run, tool, until, without_settings,
};

use crate::install::machines::up_times_a_pulled_container;

/// Runs `warren-agent reset` with the settings of the world's agent.
fn reset(world: &World, more: &[&str]) -> Output {
    let agent = world.agent_command();
    let settings: Vec<OsString> = agent.get_args().skip(1).map(Into::into).collect();
    World::run(World::binary("warren-agent").arg("reset").args(settings).args(more))
}

#[test]
fn agent_reset_leaves_nothing_behind() {
    let mut world = World::with_warren("reset");
    let _ = world.warren(&["volume", "create", "cache", "--opt", "type=tmpfs"]).succeeded();
    let options = ["--mount", "type=volume,source=cache,target=/cache", "--publish", "8080:80/udp"];
    world.create("web", 2, &options, EXIT_ON_SIGTERM);
    until("both run", || (world.tasks().len() == 2).then_some(()));
    let _ = world.warren(&["ingress", "create", "site", "--service", "web", "--port", "80"]).succeeded();
    let has_ingress = || TcpStream::connect("127.0.0.1:80").is_ok();
    until("the ingress listens", || has_ingress().then_some(()));
    let refused = reset(&world, &[]).failed(1);
    assert!(refused.contains("stop the agent first"), "{refused}");
    assert_eq!(world.tasks().len(), 2);
    let other = world.directory.path().display().to_string();
    let refused = reset(&world, &["--delete-data", "--data-dir", &other]).failed(1);
    assert!(refused.contains("is not the data directory of an agent"), "{refused}");

    let agent = world.path("agent");
    let clean = |world: &World| {
        assert_eq!(world.leftovers(), Vec::<String>::new());
        assert_eq!(world.cgroups(), Vec::<std::path::PathBuf>::new());
        assert!(!world.pins().exists() && !world.path("secrets").exists() && !world.path("netns").exists());
        assert_eq!(run("nft", &["list", "tables"]).succeeded(), "");
        until("the ingress has ended", || (!has_ingress()).then_some(()));
        assert!(!world.path("netns-ingress").exists());
        let links = run("ip", &["-o", "link"]).succeeded();
        assert_eq!(links.lines().count(), 1, "{links}");
        let addresses = run("ip", &["-o", "address"]).succeeded();
        assert!(addresses.lines().all(|line| line.contains("127.0.0.1/8") || line.contains("::1/128")), "{addresses}");
        let routes = run("ip", &["route"]).succeeded();
        let routes = routes + &run("ip", &["-6", "route", "show", "proto", "static"]).succeeded();
        assert_eq!(routes, "");
        let mounts = fs::read_to_string("/proc/self/mounts").expect("readable");
        assert!(!mounts.contains(&agent.display().to_string()), "{mounts}");
    };
    world.agent.take().expect("it runs").kill();
    let said = reset(&world, &[]).succeeded();
    assert!(said.contains("removed containers") && said.contains("removed network"), "{said}");
    clean(&world);

    // The node's identity is kept: an agent that starts again is the same node.
    world.start_agent(&[]);
    until("both run again", || (world.tasks().len() == 2).then_some(()));
    world.agent.take().expect("it runs").kill();
    let _ = reset(&world, &["--delete-data"]).succeeded();
    clean(&world);
    assert!(!agent.exists() && world.directory.path().exists());
    assert_eq!(world.ctr(&["images", "ls", "-q"]).succeeded(), "");
    let _ = reset(&world, &["--delete-data"]).succeeded();
}

/// Unpacks a package into `directory`, and returns another one with the same files and scripts but a higher version.
fn newer_package(package: &Path, directory: &Path) -> PathBuf {
    let _ = World::run(Command::new("dpkg-deb").arg("--raw-extract").args([package, directory])).succeeded();
    let control = directory.join("DEBIAN/control");
    let version = format!("\nVersion: {}", env!("CARGO_PKG_VERSION"));
    let text = fs::read_to_string(&control).expect("readable");
    assert!(text.contains(&version), "{text}");
    fs::write(control, text.replace(&version, &format!("{version}+1"))).expect("writable");
    let newer = directory.with_extension("deb");
    let _ = World::run(Command::new("dpkg-deb").args(["-Znone", "--build"]).args([directory, &newer])).succeeded();
    newer
}

/// Reads the list of crates that a program contains for `cargo audit bin`.
fn audited_crates(world: &World, program: &Path) -> Vec<Value> {
    let section = world.path("section");
    let mut copy = Command::new("objcopy");
    copy.args(["--output-target=binary", "--only-section=.dep-v0", "--set-section-flags=.dep-v0=alloc"]);
    let _ = World::run(copy.arg(program).arg(&section)).succeeded();
    let compressed = fs::File::open(section).expect("a section");
    let mut list: Value = serde_json::from_reader(flate2::read::ZlibDecoder::new(compressed)).expect("JSON");
    serde_json::from_value(list["packages"].take()).expect("a list")
}

/// Runs a script that installs and removes a package in an overlay of this machine's files, and checks that it leaves
/// none. It finds `files` in `/mnt` by these names.
fn leaves_no_trace(world: &World, script: &str, files: &[(&str, &PathBuf)]) {
    let overlay = tempfile::tempdir_in(world.directory.path()).expect("writable");
    let mut install = without_settings("unshare");
    install.args(["--mount", "--pid", "--fork", "--kill-child", "sh", "-c", include_str!("packages.sh"), "sh"]);
    install.arg(overlay.path()).args([world.cgroup_parent().as_str(), script]);
    install.args(files.iter().map(|(name, path)| format!("{name}={}", path.display())));
    // The script writes its settings to the default directory.
    install.env_remove("WARREN_CONFIG_DIR");
    let installed = install.output().expect("it runs");
    let said = String::from_utf8_lossy(&installed.stdout);
    assert!(installed.status.success(), "{said}{}", String::from_utf8_lossy(&installed.stderr));
    assert!(said.ends_with("left:\n"), "{said}");
}

#[test]
fn a_package_is_installed_upgraded_and_purged_without_a_trace() {
    let world = World::empty("package");
    let built = World::binary("xtask").args(["dist", "--profile", "dev", "--no-build"]).output().expect("it runs");
    let said = String::from_utf8_lossy(&built.stdout);
    assert!(built.status.success(), "{said}{}", String::from_utf8_lossy(&built.stderr));
    let dist = said.lines().find_map(|line| line.strip_prefix("==> packages are in ")).expect("where they are");
    let files: Vec<String> = fs::read_dir(dist)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    let file = |end: &str| Path::new(dist).join(files.iter().find(|name| name.ends_with(end)).expect("a package"));
    let _ = run("sh", &["-c", &format!("cd {dist} && sha256sum --check SHA256SUMS")]).succeeded();
    assert!(file(".tar.gz").exists() && file(".tgz").exists());
    let bom: Value =
        serde_json::from_slice(&fs::read(Path::new(dist).join("warren-agent.cdx.json")).expect("readable"))
            .expect("JSON");
    let has = |name: &str| bom["components"].as_array().expect("a list").iter().any(|found| found["name"] == name);
    assert!(has("aya") && has("tokio") && !has("openraft") && !has("proptest") && !has("prost-build"));

    let package = file(".deb");
    let unpacked = world.path("newer");
    let newer = newer_package(&package, &unpacked);
    let crates = audited_crates(&world, &unpacked.join("usr/bin/warren-agent"));
    let is_crate = |component: &&Value| component["purl"].as_str().is_some_and(|purl| purl.starts_with("pkg:cargo/"));
    assert_eq!(crates.len(), bom["components"].as_array().expect("a list").iter().filter(is_crate).count() + 1);
    assert!(has("preact"), "the agent has the ingress, and that has the pages");
    let root = crates.iter().find(|it| it["root"] == true).expect("the program itself");
    assert!(root["name"] == "warren-agent" && root["source"] == "local", "{root}");
    let direct = root["dependencies"].as_array().expect("a list").iter();
    let mut direct = direct.map(|position| &crates[position.as_u64().expect("a position") as usize]);
    assert!(direct.any(|it| it["name"] == "tokio" && it["source"] == "crates.io"), "{root}");

    let image = world.path("demo.tar");
    warren_demo_image::write(&find("busybox"), &image).expect("an archive");
    let files = [("older.deb", &package), ("newer.deb", &newer), ("image.tar", &image)];
    leaves_no_trace(&world, include_str!("packages_deb.sh"), &files);
    leaves_no_trace(&world, include_str!("packages_rpm.sh"), &[("warren.rpm", &file(".rpm"))]);
    for version in CONTAINERD_VERSIONS {
        up_times_a_pulled_container(&unpacked.join("usr/bin/warren"), version);
    }
}

/// Installs the last commit. cargo keeps what it has compiled beside the tests' own programs.
#[test]
fn cargo_install_gives_kernel_timings_and_an_ingress() {
    let root = tempfile::tempdir().expect("a directory");
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("a workspace");
    let target = workspace.join("target/install");
    // cargo would reuse Warren's crates of an earlier commit, whose checkout is unchanged.
    let mut clean = without_settings(env!("CARGO"));
    clean.current_dir(workspace).args(["clean", "--workspace", "--target-dir"]).arg(&target);
    if target.exists() {
        let _ = World::run(&mut clean).succeeded();
    }
    let mut install = without_settings(env!("CARGO"));
    install.args(["install", "--git", &format!("file://{}", workspace.display()), "warren-cli", "--locked", "--debug"]);
    install.arg("--root").arg(root.path()).arg("--target-dir").arg(target);
    let installed = install.env_remove("RUSTC_WORKSPACE_WRAPPER").output().expect("cargo runs");
    assert!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
    let program = root.path().join("bin/warren").display().to_string();
    assert_eq!(run("grep", &["--quiet", "assets/main-", &program]).code, 0, "it lacks the pages of the web UI");
    for version in CONTAINERD_VERSIONS {
        up_times_a_pulled_container(&root.path().join("bin/warren"), version);
    }
}

/// Runs helm on the agent's chart.
fn helm(arguments: &[&str]) -> Output {
    let helm = tool("helm/bin/helm");
    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/warren-agent");
    // Prevents helm from using the settings of this machine's user.
    let home = tempfile::tempdir().expect("a directory");
    World::run(Command::new(helm).env("HOME", home.path()).args(arguments).arg(chart))
}

/// Renders the chart with these settings and returns its objects by kind.
fn render(settings: &[&str]) -> BTreeMap<String, Value> {
    let set = settings.iter().flat_map(|setting| ["--set", setting]);
    let arguments: Vec<_> = ["template", "warren-agent", "--namespace", "warren"].into_iter().chain(set).collect();
    objects(&helm(&arguments).succeeded())
}

fn objects(text: &str) -> BTreeMap<String, Value> {
    let documents = text.split("---\n").filter(|document| document.lines().any(|line| !line.starts_with('#')));
    let objects = documents.map(|document| serde_saphyr::from_str::<Value>(document).expect("YAML"));
    objects.map(|object| (object["kind"].as_str().expect("a kind").to_owned(), object)).collect()
}

#[test]
fn the_helm_chart_matches_the_manifest_and_validates_values() {
    let _ = helm(&["lint", "--strict"]).succeeded();
    let manifest = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/kubernetes/warren-agent.yaml"));
    let (manifest, rendered) = (objects(&manifest.expect("readable")), render(&["lean=true", "peers=api"]));
    let spec = |objects: &BTreeMap<String, Value>| objects["DaemonSet"]["spec"].clone();
    // Another test runs this pod in a container runtime.
    assert_eq!(spec(&rendered)["template"]["spec"], spec(&manifest)["template"]["spec"]);
    assert_eq!(spec(&rendered)["updateStrategy"], spec(&manifest)["updateStrategy"]);
    for kind in ["ServiceAccount", "ClusterRole", "ClusterRoleBinding"] {
        assert_eq!(rendered[kind], manifest[kind]);
    }
    assert_eq!(render(&[]).keys().collect::<Vec<_>>(), ["DaemonSet"]);
    for tls in ["extraArgs[0]=--metrics-tls-cert=/crt", "env[0].name=WARREN_METRICS_TLS_CERT"] {
        let container = &spec(&render(&[tls]))["template"]["spec"]["containers"][0];
        assert_eq!(
            ["readinessProbe", "livenessProbe"].map(|probe| &container[probe]["httpGet"]["scheme"]),
            ["HTTPS"; 2]
        );
    }

    let changed = ["maxWorkloads=900", "otlp.endpoint=http://$(HOST_IP):4317", "podMonitor.enabled=true", "global.x=y"];
    let changed = render(&changed);
    let arguments = &changed["DaemonSet"]["spec"]["template"]["spec"]["containers"][0]["args"];
    assert_eq!(arguments[4], "--max-workloads=900");
    assert_eq!(arguments[5], "--otlp-endpoint=http://$(HOST_IP):4317");
    assert_eq!(changed["PodMonitor"]["spec"]["podMetricsEndpoints"][0]["honorLabels"], true);
    let files = ["extraVolumes[0].name=ca", "extraVolumeMounts[0].name=ca", "extraVolumeMounts[0].mountPath=/ca"];
    let pod = render(&files)["DaemonSet"]["spec"]["template"]["spec"].clone();
    let mounted = |list: &Value| list.as_array().is_some_and(|list| list.iter().any(|it| it["name"] == "ca"));
    assert!(mounted(&pod["volumes"]) && mounted(&pod["containers"][0]["volumeMounts"]), "{pod}");
    // If the values set an annotation or a variable that the chart sets too, it appears only once.
    let own =
        [r"podAnnotations.prometheus\.io/scrape=no", "env[0].name=OTEL_RESOURCE_ATTRIBUTES", "env[0].value=team=shop"];
    let pod = render(&own)["DaemonSet"]["spec"]["template"].clone();
    assert_eq!(pod["metadata"]["annotations"]["prometheus.io/scrape"], "no");
    let variables = pod["spec"]["containers"][0]["env"].as_array().expect("a list");
    assert_eq!(variables.len(), 3, "{variables:?}");
    assert_eq!(variables[2]["value"], "host.name=$(NODE_NAME),k8s.node.name=$(NODE_NAME),team=shop");
    let own_pids = helm(&["template", "x", "--set", "hostPID=false"]).succeeded();
    for part in ["hostPID: false", "--proc-root=/host/proc", "mountPath: /host/proc, readOnly: true", "{path: /proc,"] {
        assert!(own_pids.contains(part), "{own_pids}");
    }
    let old = objects(&helm(&["template", "x", "--kube-version", "1.28.0"]).succeeded());
    let pod = &old["DaemonSet"]["spec"]["template"];
    assert_eq!(pod["metadata"]["annotations"]["container.apparmor.security.beta.kubernetes.io/agent"], "unconfined");
    assert!(pod["spec"]["containers"][0]["securityContext"]["appArmorProfile"].is_null(), "{pod}");

    let number = "env[0].name=A,env[0].value=1";
    for wrong in ["maxWorkload=900", "image.tga=1", "dnsPorts={53,0}", "image.digest=sha256:1", number] {
        let refused = helm(&["template", "x", "--set", wrong]);
        let field = wrong.split(['=', '.', '[']).next().expect("a field");
        assert!(refused.code != 0 && refused.stderr.contains(field), "{wrong}: {refused:?}");
    }
    let version = env!("CARGO_PKG_VERSION");
    let chart = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/warren-agent/Chart.yaml"));
    let chart: Value = serde_saphyr::from_str(&chart.expect("readable")).expect("YAML");
    assert_eq!((chart["version"].as_str(), chart["appVersion"].as_str()), (Some(version), Some(version)));
}

/// Each value of the chart with an example, as JSON. Texts that look like numbers must stay texts in the objects.
const EXAMPLES: [(&str, &str); 44] = [
    ("affinity", r#"{"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}}"#),
    ("capabilities", r#"["BPF", "PERFMON", "NET_ADMIN"]"#),
    ("detachOnExit", "true"),
    ("dnsNames", "false"),
    ("dnsPorts", "[53, 5353]"),
    ("enabled", "true"),
    ("env", r#"[{"name": "OTEL_SDK_DISABLED", "value": "true"}]"#),
    ("exclude", r#"["label:a=*", "name=b"]"#),
    ("extraArgs", r#"["--log=debug"]"#),
    ("extraVolumeMounts", r#"[{"name": "ca", "mountPath": "/ca", "readOnly": true}]"#),
    ("extraVolumes", r#"[{"name": "ca", "secret": {"secretName": "ca"}}]"#),
    ("fullnameOverride", r#""1""#),
    ("global", r#"{"region": "a"}"#),
    ("hostPID", "false"),
    ("image.digest", r#""sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef""#),
    ("image.pullPolicy", r#""Always""#),
    ("image.repository", r#""registry.example/warren-agent""#),
    ("image.tag", r#""1""#),
    ("imagePullSecrets", r#"[{"name": "registry"}]"#),
    ("include", r#"["namespace=shop"]"#),
    ("lean", "true"),
    ("maxWorkloads", "900"),
    ("nameOverride", r#""1""#),
    ("nodeSelector", r#"{"example.com/zone": "1"}"#),
    ("otlp.endpoint", r#""http://$(HOST_IP):4317""#),
    ("otlp.headersSecret", r#""1""#),
    ("otlp.likeScrape", "true"),
    ("otlp.resources", "true"),
    ("peers", r#""api""#),
    ("podAnnotations", r#"{"example.com/team": "1"}"#),
    ("podLabels", r#"{"example.com/team": "1"}"#),
    ("podMonitor.enabled", "true"),
    ("podMonitor.interval", r#""30s""#),
    ("podMonitor.labels", r#"{"release": "1"}"#),
    ("podMonitor.nativeHistograms", "true"),
    ("podMonitor.tlsConfig", r#"{"serverName": "agent"}"#),
    ("priorityClassName", r#""1""#),
    ("resources", r#"{"limits": {"cpu": "500m", "memory": "1Gi"}}"#),
    ("runqueueDelay", "false"),
    ("seccompProfile", r#"{"type": "Localhost", "localhostProfile": "agent.json"}"#),
    ("tcpConnections", "false"),
    ("tcpRequests", "false"),
    ("tolerations", r#"[{"key": "example.com/batch", "operator": "Exists", "effect": "NoSchedule"}]"#),
    ("updateStrategy", r#"{"type": "OnDelete"}"#),
];

/// Returns the paths of all values that a JSON schema allows, like `image.tag`.
fn values(schema: &Value, path: &str) -> Vec<String> {
    let Some(properties) = schema["properties"].as_object() else { return vec![path.to_owned()] };
    let path = if path.is_empty() { String::new() } else { format!("{path}.") };
    properties.iter().flat_map(|(name, property)| values(property, &format!("{path}{name}"))).collect()
}

/// Checks all files of a directory with the schemas of a version of the Kubernetes API, where unknown fields are errors.
fn validate(version: &str, directory: &Path) {
    let library = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/kubernetes-validate");
    assert!(Path::new(library).exists(), "kubernetes-validate is missing: run `cargo xtask setup --tests`");
    let files = fs::read_dir(directory).expect("readable").map(|entry| entry.expect("an entry").path());
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", library).args(["-m", "kubernetes_validate", "--strict", "--kubernetes-version", version]);
    let checked = World::run(command.args(files));
    // The Prometheus Operator defines this kind, not Kubernetes.
    let is_valid = |line: &str| line.contains(" passed for ") || line.contains("schema for kind PodMonitor");
    assert!(checked.code == 0 && checked.stdout.lines().all(is_valid), "{version}: {checked:?}");
}

#[test]
fn kubernetes_accepts_the_objects_of_the_chart_and_the_manifest() {
    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/warren-agent");
    let schema = fs::read_to_string(format!("{chart}/values.schema.json")).expect("readable");
    let mut documented = values(&serde_json::from_str(&schema).expect("JSON"), "");
    documented.sort();
    assert_eq!(documented, EXAMPLES.map(|(value, _)| value), "each value needs an example");

    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, objects: &str| fs::write(directory.path().join(name), objects).expect("writable");
    // The oldest version that the chart allows, and the last one without a field for AppArmor.
    for version in ["1.25", "1.29"] {
        write("old", &helm(&["template", "x", "--kube-version", version]).succeeded());
        validate(version, directory.path());
    }
    fs::remove_file(directory.path().join("old")).expect("it exists");
    for (value, example) in EXAMPLES {
        let set = format!("{value}={example}");
        write(value, &helm(&["template", "x", "--set-json", &set]).succeeded());
    }
    // Kubernetes allows names of digits.
    write("names", &helm(&["template", "1", "--namespace", "2"]).succeeded());
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/kubernetes/warren-agent.yaml");
    write("manifest", &fs::read_to_string(manifest).expect("readable"));
    for version in ["1.30", "1.37"] {
        validate(version, directory.path());
    }
}
