//! Files as people save and type them give the same result as clean ones, or a message that names the cause.

mod limits;
mod schema;

use std::{
    fs,
    net::TcpStream,
    os::unix::fs::{MetadataExt as _, symlink},
};

use serde_json::{Value, json};
use warren_tests::{Cli as _, Inside, Output, World, image_name, until};

fn with_manager(name: &str) -> World {
    let mut world = World::empty(name);
    world.start_manager();
    world
}

/// Writes a file and returns its path.
fn save(world: &World, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = world.path(name);
    fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
    fs::write(&path, content).expect("writable");
    path.display().to_string()
}

/// Applies any bytes as the file `m.yaml`, which error messages name.
fn save_and_apply(world: &World, content: impl AsRef<[u8]>) -> Output {
    world.warren(&["apply", "-f", &save(world, "m.yaml", content)])
}

fn manifest(kind: &str, name: &str, spec: &str) -> String {
    format!("---\napiVersion: warren.io/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
}

/// Encodes text as `>` does in Windows PowerShell.
fn from_powershell(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[track_caller]
fn assert_says(message: &str, words: &str) {
    assert!(message.contains(words), "{message:?} does not say {words:?}");
}

#[test]
fn a_decimal_mode_is_refused_with_both_readings() {
    let world = with_manager("mode");
    let _ = save_and_apply(&world, manifest("Secret", "pw", "stringData: pw")).succeeded();
    let spec = json!({"image": image_name(), "secrets": [{"source": "pw", "mode": 256}]});
    let service = json!({"apiVersion": "warren.io/v1", "kind": "Service", "metadata": {"name": "a"}, "spec": spec});
    assert_says(
        &save_and_apply(&world, service.to_string()).failed(2),
        r#"spec.secrets[0].mode: 256 is ambiguous: write "0400" if it is decimal, as in Kubernetes, or "0256" if"#,
    );
}

#[test]
fn stray_bytes_of_a_secret_are_kept_and_named() {
    let world = with_manager("stray");
    for (verb, value, named) in [
        ("create", "plugh\n", "(\\n)"),
        ("update", "plugh\r\n", "(\\r\\n)"),
        ("update", "\u{feff}plugh", "byte order mark"),
    ] {
        let stored = world.warren(&["secret", verb, "pw", &save(&world, "pw", value)]);
        assert_says(&stored.stderr, named);
        assert!(stored.code == 0 && !stored.stderr.contains("plugh"), "{}", stored.stderr);
        assert_says(&world.warren(&["secret", "inspect", "pw"]).succeeded(), &format!(" {} bytes", value.len()));
    }
    assert_says(&save_and_apply(&world, manifest("Secret", "pw", "data: changeme")).stderr, "use stringData");
}

#[test]
fn what_is_skipped_in_a_directory_is_named() {
    let world = with_manager("directory");
    save(&world, "all/a.yaml", manifest("Volume", "a", ""));
    save(&world, "all/more/b.yml", manifest("Volume", "b", ""));
    save(&world, "all/c.yaml.txt", manifest("Volume", "c", ""));
    save(&world, "all/empty.yaml", "");
    save(&world, "all/kustomization.yaml", "resources: [a.yaml]");
    let directory = world.path("all").display().to_string();
    symlink(&directory, world.path("all/loop")).expect("writable");
    let flat = world.warren(&["apply", "-f", &directory]);
    for name in ["more", "c.yaml.txt", "empty.yaml", "kustomization.yaml", "loop"] {
        assert_says(&flat.stderr, &format!("warning: skipped {directory}/{name}: "));
    }
    assert_eq!(flat.succeeded(), "volume a created\n");
    assert_eq!(world.warren(&["apply", "-R", "-f", &directory]).succeeded(), "volume a unchanged\nvolume b created\n");
}

#[test]
fn an_encoding_is_read_or_named() {
    let world = with_manager("encodings");
    let clean = manifest("Config", "a", "stringData: café");
    let _ = save_and_apply(&world, &clean).succeeded();
    assert_eq!(save_and_apply(&world, from_powershell(&clean)).succeeded(), "config a unchanged\n");
    let legacy: Vec<_> = clean.chars().map(|c| u8::try_from(c).expect("Latin-1")).collect();
    assert_says(&save_and_apply(&world, legacy).failed(1), "m.yaml: line 5 has a character in another encoding");
    let pasted = clean.replace("kind: ", "kind:\u{a0}");
    assert_says(&save_and_apply(&world, pasted).failed(2), "m.yaml:3: the line has a no-break space");
}

#[test]
fn one_file_can_be_both_certificate_and_key() {
    let world = with_manager("pem");
    let key = || rcgen::KeyPair::generate().expect("a key");
    let mut authority = rcgen::CertificateParams::default();
    authority.distinguished_name.push(rcgen::DnType::CommonName, "Authority");
    let (own, leaf) = (key(), rcgen::CertificateParams::new(["a.example".to_owned()]).expect("valid"));
    let both =
        own.serialize_pem() + &leaf.signed_by(&own, &rcgen::Issuer::new(authority, key())).expect("signed").pem();
    for (name, content) in [("plain", both.clone().into_bytes()), ("windows", from_powershell(&both))] {
        let file = save(&world, name, content);
        let _ = world.warren(&["certificate", "create", name, "--cert", &file, "--key", &file]).succeeded();
        assert_says(&world.warren(&["certificate", "inspect", name]).succeeded(), "a.example");
    }
}

#[test]
fn a_service_in_the_words_of_kubernetes_and_docker_runs() {
    let world = World::with_warren("spellings");
    let text = format!(
        r#"
apiVersion: warren.io/v1
kind: service
metadata: {{name: web, annotations: {{owner: blue}}}}
x-common: &common {{image: "{}", restartPolicy: Always}}
spec:
  <<: *common
  command: [httpd, -f, -p, 80]
  readiness: running
  resources: {{limits: {{cpu: 500m}}}}
  ports: [90, 8000-8001:8000-8001, 127.0.0.1:8081:80]
  secrets: [{{source: pw, mode: 440}}]
  volumes: [data:/data]
--- {{apiVersion: warren.io/v1, kind: Volume, metadata: {{name: data}}}}
{}"#,
        image_name(),
        manifest("Secret", "pw", "stringData: pw")
    );
    let applied = world.warren(&["apply", "--wait", "-f", &save(&world, "m.yaml", text)]);
    assert_says(&applied.stderr, "metadata.annotations: have no effect");
    let _ = applied.succeeded();
    let written = world.warren(&["service", "inspect", "web", "--format", "yaml"]).succeeded();
    let ports = json!([
        {"containerPort": 90},
        {"containerPort": 8000, "hostPort": 8000},
        {"containerPort": 8001, "hostPort": 8001},
        {"containerPort": 80, "hostPort": 8081, "hostIP": "127.0.0.1"},
    ]);
    assert_eq!(serde_saphyr::from_str::<Value>(&written).expect("YAML")["spec"]["ports"], ports);
    assert_eq!(save_and_apply(&world, written).succeeded(), "service web unchanged\n");
    assert_says(&world.warren(&["service", "inspect", "web"]).succeeded(), "127.0.0.1:8081:80/tcp");
    until("the port answers on loopback", || TcpStream::connect("127.0.0.1:8081").ok());
    let secret = format!("/proc/{}/root/run/secrets/pw", Inside::all(&world, "web")[0].pid);
    assert_eq!(fs::metadata(secret).expect("mounted").mode() & 0o777, 0o440);
}
