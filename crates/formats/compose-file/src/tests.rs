//! What the comparison with Compose in `tests/tests/compose/config.rs` cannot show: places, messages and limits.

use std::{fs, path::Path, time::Duration};

use crate::{
    Error, Node, Options, Project, dotenv, load, load_text,
    reader::{Reader, Source},
};

fn read(text: &str) -> Result<Project, Error> {
    load_text(text, Path::new("/nonexistent/shop"))
}

fn read_files(files: &[(impl AsRef<Path>, impl AsRef<[u8]>)]) -> Result<Project, Error> {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in files {
        fs::write(directory.path().join(name), content).unwrap();
    }
    load(&Options { working_directory: directory.path().into(), ..Options::default() })
}

/// Returns a file in which `line` is the fourth.
fn web_with(line: &str) -> String {
    format!("services:\n  web:\n    image: nginx\n    {line}\n")
}

fn web<'a>(project: &'a Project, keys: &[&str]) -> &'a Node {
    project.root.at(&[&["services", "web"], keys].concat()).unwrap()
}

#[track_caller]
fn assert_refused(result: Result<Project, Error>, why: &str) {
    let error = result.map(|project| project.name).unwrap_err();
    assert!(error.location.is_some() && error.message.contains(why), "{error}");
}

#[test]
fn values_keep_their_file_and_line() {
    let project = read_files(&[
        ("compose.yaml", "x-a: &a\n  user: a\nservices:\n  web:\n    <<: *a\n    extends: {file: b.yaml, service: b}"),
        ("b.yaml", "services:\n  b:\n    image: b\n    env_file: b.env\n    ports:\n      - 80\n      - 81"),
        ("b.env", "# Comment\nA='1\n2'\n\nB=3"),
        ("compose.override.yaml", "services:\n  web:\n    image: c"),
    ])
    .unwrap();
    let place = |keys: &[&str]| web(&project, keys).location.to_string();
    assert_eq!(place(&[]), "compose.yaml:4");
    assert_eq!(place(&["user"]), "compose.yaml:2");
    assert_eq!(place(&["image"]), "compose.override.yaml:3");
    assert_eq!(place(&["environment", "B"]), "b.env:5");
    assert_eq!(web(&project, &["ports"]).items()[1].get("protocol").unwrap().location.to_string(), "b.yaml:7");
}

#[test]
fn values_are_typed_and_unescaped() {
    let keys = "<<: {user: $$a, shm_size: 1k, stop_grace_period: 1m1s, volumes: ['../a:/a', '$PWD/b:/b']}";
    let project = read(&web_with(keys)).unwrap();
    assert_eq!(web(&project, &["user"]).as_str(), Some("$a"));
    assert_eq!(web(&project, &["shm_size"]).as_i64(), Some(1024));
    assert_eq!(web(&project, &["stop_grace_period"]).as_duration(), Some(Duration::from_secs(61)));
    let sources = web(&project, &["volumes"]).items().iter().filter_map(|mount| mount.get("source"));
    let sources: Vec<_> = sources.map(|source| (source.as_str().unwrap(), source.is_written_relative())).collect();
    assert_eq!(sources, [("/nonexistent/a", true), ("/nonexistent/shop/b", false)]);
}

#[test]
fn errors_name_line_key_and_cause() {
    for (line, expected) in [
        ("enviroment: {}", "enviroment: unknown key; did you mean `environment`?"),
        ("deploy: {colour: red}", "deploy.colour: unknown key"),
        ("\u{a0}user: a", "\u{a0}user: unknown key; it contains a no-break space (U+00A0)"),
        ("ports: [1-9, 1-2:1-3]", "ports[1]: invalid port \"1-2:1-3\": the ranges differ in length"),
        ("shm_size: $UNSET", "shm_size: expected a size such as 512m or 2g, found an empty string"),
        ("environment: PASSWORD=secret", "environment: expected a list or a mapping, found a string"),
        ("user: ${WHO:?say who}", "user: the required variable WHO has no value: say who"),
        ("volumes: [a/b:/c]", "volumes: `a/b` is not defined in the top-level `volumes`; for a path, write `./a/b`"),
        ("depends_on: [wbe]", "depends_on: there is no service `wbe`; did you mean `web`?"),
        ("env_file: /dev/zero", "env_file: cannot read /dev/zero: is larger than the limit of 4194304 bytes"),
    ] {
        assert_eq!(read(&web_with(line)).unwrap_err().to_string(), format!("compose.yaml:4: services.web.{expected}"));
    }
    let error = |line| read(&web_with(line)).unwrap_err().to_string();
    assert_eq!(error("image: b"), "compose.yaml:4: the key `image` is already defined in line 3");
    assert!(error("user: a: b").starts_with("compose.yaml:4: invalid YAML: "));
    let unclosed = read_files(&[(".env", "A=1\nPASSWORD='secret\n")]).unwrap_err();
    assert_eq!(unclosed.to_string(), ".env:2: the value has no closing '");
}

#[test]
fn what_is_lost_is_warned_about_once() {
    let project = read(&web_with("<<: {user: $A$A, command: migrate && serve, volumes: ['/a:/a:r0']}")).unwrap();
    assert_eq!(
        project.warnings.iter().map(ToString::to_string).collect::<Vec<_>>(),
        [
            "compose.yaml:4: the variable A is not set; using an empty string",
            "compose.yaml:4: no shell runs the command `migrate`, so it ends before `&`; use `sh -c '...'`",
            "compose.yaml:4: the unknown mount option `r0` is ignored",
        ]
    );
}

#[test]
fn files_may_be_saved_on_windows() {
    let saved = |text: &str| -> Vec<u8> {
        format!("\u{feff}{text}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let project = read_files(&[("compose.yaml", saved(&web_with("user: $A"))), (".env", saved("A=é\n"))]).unwrap();
    assert_eq!(web(&project, &["user"]).as_str(), Some("é"));
}

#[test]
fn included_secrets_have_the_variables_of_their_own_projects() {
    let main = web_with("secrets: [a, b]\ninclude: [{path: a.yaml, env_file: a.env}, {path: b.yaml, env_file: b.env}]");
    let project = read_files(&[
        ("compose.yaml", main.as_str()),
        ("a.yaml", "secrets: {a: {environment: PASSWORD}}"),
        ("b.yaml", "secrets: {b: {environment: PASSWORD}}"),
        ("a.env", "PASSWORD=one"),
        ("b.env", "PASSWORD=two"),
    ])
    .unwrap();
    assert_eq!(["a", "b"].map(|name| project.variable_of("secrets", name)), [Some("one"), Some("two")]);
}

#[test]
fn cycles_are_shown() {
    let includes = [("compose.yaml", "include: [a.yaml]"), ("a.yaml", "include: [./compose.yaml]")];
    assert_refused(read_files(&includes), "cycle: compose.yaml -> a.yaml -> compose.yaml");
    assert_refused(read("services: {a: {extends: b}, b: {extends: a}}"), "cycle: a -> b -> a");
    let links = "services: {a: {image: i, links: [b]}, b: {image: i, links: [c]}, c: {image: i, depends_on: [b]}}";
    assert_refused(read(links), "cycle: b -> c -> b");
}

/// Returns 100 lines, of which each refers to the one before.
fn chain(line: impl Fn(usize, usize) -> String) -> String {
    (0..100).map(|before| line(before + 1, before) + "\n").collect()
}

/// Returns files of which each includes the next one several times.
fn includes(depth: usize, times: usize) -> Vec<(String, String)> {
    let name = |level: usize| if level == 0 { "compose.yaml".to_owned() } else { format!("{level}.yaml") };
    let list = |level: usize| vec![name(level + 1); if level < depth { times } else { 0 }].join(", ");
    (0..=depth).map(|level| (name(level), format!("include: [{}]", list(level)))).collect()
}

#[test]
fn nesting_is_bounded() {
    for text in [
        format!("x-a: {}{}", "[".repeat(100), "]".repeat(100)),
        format!("x-a: {}{}", "${A:-".repeat(10_000), "}".repeat(10_000)),
        format!("x-0: &0 a\n{}", chain(|n, before| format!("x-{n}: &{n} [*{before}]"))),
        format!("services:\n s0: {{image: i}}\n{}", chain(|n, before| format!(" s{n}: {{extends: s{before}}}"))),
    ] {
        assert_refused(read(&text), "nested more than 64 levels");
    }
    assert_refused(read_files(&includes(100, 1)), "nested more than 64 levels");
}

#[test]
fn growth_is_bounded() {
    const WHY: &str = "grows beyond 256 MiB";
    let aliases = chain(|n, before| format!("x-{n}: &{n} [*{before}, *{before}]"));
    assert_refused(read(&format!("x-0: &0 {}\n{aliases}", "a".repeat(1000))), WHY);
    let variables = chain(|n, before| format!("V{n}=$V{before}$V{before}"));
    assert_refused(read_files(&[(".env", format!("V0=a\n{variables}"))]), WHY);
    let heirs = chain(|n, _| format!("  s{n}: {{extends: web}}"));
    assert_refused(read(&(web_with("ports: [1-10000]") + &heirs)), WHY);
    assert_refused(read(&web_with("ports: [1-65535, 1-65535, 1-65535, 1-65535]")), WHY);
    assert_refused(read_files(&includes(40, 2)), WHY);
}

#[test]
fn arbitrary_input_is_read_or_refused_with_a_place() {
    let files = [
        "ports: ['[::1]:1-2:3-4/udp']\n    volumes: ['./é:/b:ro,z']\n    extra_hosts: ['a:b']",
        "command: a \"${B:-{é$C}}\" $$(d) 2>e\n    shm_size: 1.5gb\n    stop_grace_period: 1.5h2µs",
        "labels: &a {a: 2024-01-01T10:00:00.5+02:00, b: 0x1F}\n  b: {extends: web, labels: !override {<<: *a}}",
    ]
    .map(web_with);
    warren_fuzz::fuzz(&files.each_ref().map(|file| file.as_bytes()), |input| {
        match read(&String::from_utf8_lossy(input)) {
            Ok(project) => assert!(project.to_json()["services"].is_object()),
            Err(error) => assert!(error.location.is_some(), "{error}"),
        }
    });
    warren_fuzz::fuzz(&["export A=\"é\\0101\\$\n\" #c\nB: '\\''\nC=${A:+$B}\nD".as_bytes()], |input| {
        let source = Source { name: Path::new(".env").into(), text: String::from_utf8_lossy(input).into_owned() };
        let mut reader = Reader::new(Path::new("/"));
        if let Err(error) = dotenv::parse(&source, &|_| None, &mut dotenv::Assignments::new(), &mut reader) {
            assert!(error.location.unwrap().line <= source.text.lines().count());
        }
    });
}
