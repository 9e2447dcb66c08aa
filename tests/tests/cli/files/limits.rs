//! The limits in docs/reference/limits.md are those of the programs.

use warren_tests::{Cli as _, Output, World};

use super::{assert_says, manifest, save_and_apply, with_manager};

/// Returns the rows of the table: what is limited, like `service: ports`, and the limit.
fn documented() -> Vec<(String, usize)> {
    let rows =
        include_str!("../../../../docs/reference/limits.md").lines().filter(|line| line.starts_with('|')).skip(2);
    let parsed = |row: &str| {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let (number, unit) = cells[3].split_once(' ').unwrap_or((cells[3], ""));
        let factor = match unit {
            "KiB" => 1 << 10,
            "MiB" => 1 << 20,
            _ => 1,
        };
        (format!("{}: {}", cells[1], cells[2]), number.replace(',', "").parse::<usize>().expect(row) * factor)
    };
    rows.map(parsed).collect()
}

/// Returns a manifest with `n` of what is limited; `None` if one at the limit would take long to read.
fn manifest_with(what: &str, n: usize) -> Option<String> {
    // `#` stands for the number of the item.
    let list = |count: usize, item: &str| {
        (1..=count).map(|i| item.replace('#', &i.to_string())).collect::<Vec<_>>().join(", ")
    };
    let service = |spec: String| manifest("Service", "a", &format!("image: localhost/a, {spec}"));
    let paths = |paths: String| manifest("Ingress", "a", &format!("rules: [{{paths: [{paths}]}}]"));
    let ingress =
        |spec: String| manifest("Ingress", "a", &format!("rules: [{{paths: [{{service: web, port: 80}}]}}], {spec}"));
    let text = |length: usize| "a".repeat(length);
    Some(match what {
        "secret or config: size of the value" => manifest("Secret", "a", &format!("stringData: {}", text(n))),
        "secret, config or volume: length of the name" => manifest("Volume", &text(n), ""),
        "service: length of the name with a slot, like `web-12`" => {
            manifest("Service", &text(n - 2), "image: localhost/a")
        }
        "service or ingress: size of all labels" => {
            manifest("Service", &format!("a, labels: {{a: {}}}", text(n - 1)), "image: localhost/a")
        }
        "service: replicas" => service(format!("replicas: {n}")),
        "service: environment variables" => service(format!("env: [{}]", list(n, "V#="))),
        "service: size of command, arguments and variables" => {
            service(format!("command: [sh], args: [{}]", text(n - 2)))
        }
        "service: ports" => service(format!("ports: [{}]", list(n, "#"))),
        "service: mounts" => service(format!("tmpfs: [{}]", list(n, "/t#"))),
        "service: secrets" => service(format!("secrets: [{}]", list(n, "{source: s, target: t#}"))),
        "service: configs" => service(format!("configs: [{}]", list(n, "{source: c, target: t#}"))),
        "service: constraints" => service(format!("constraints: [{}]", list(n, "node.hostname!=n#"))),
        "ingress: rules and paths together" => paths(list(n - 1, "{path: /#, service: web, port: 80}")),
        "ingress: regular expressions" => {
            paths(list(n, "{path: /#, pathType: RegularExpression, service: web, port: 80}"))
        }
        "ingress: backends of a path" => paths(format!("{{backends: [{}]}}", list(n, "{service: web, port: #}"))),
        "ingress: headers that a path matches" => {
            paths(format!("{{service: web, port: 80, headers: {{{}}}}}", list(n, "h#: a")))
        }
        "ingress: allowed networks" => ingress(format!("allowedClients: [{}]", list(n, "192.0.2.#/32"))),
        "ingress: changed request headers" => ingress(format!("requestHeaders: {{remove: [{}]}}", list(n, "h#"))),
        "ingress: size of fixed responses and error pages, with their content types" => {
            paths(format!("{{respond: {{contentType: a/b, body: {}}}}}", text(n - 3)))
        }
        "ingress: retries" => ingress(format!("retry: {{codes: [503], attempts: {n}}}")),
        "certificate: requested hosts" => manifest("Certificate", "a", &format!("hosts: [{}]", list(n, "h#.example"))),
        _ => return None,
    })
}

/// Runs a command with input beyond one of the limits on reading.
fn exceed(world: &World, what: &str, limit: usize) -> Output {
    match what {
        "`apply`: size of all manifests" => world.warren(&["apply", "-f", &huge_file(world)]),
        "`apply`: objects" => save_and_apply(world, manifest("Volume", "a", "").repeat(limit + 1)),
        "YAML document: keys and values" => save_and_apply(world, "- a\n".repeat(limit)),
        "YAML document: growth by aliases" => {
            save_and_apply(world, format!("[&a {}{}]", "a".repeat(10_000), ", *a".repeat(2 * limit)))
        }
        "settings, credentials or PEM: size of the file" => {
            let file = huge_file(world);
            world.warren(&["certificate", "create", "a", "--cert", &file, "--key", &file])
        }
        _ => panic!("no test for {what}"),
    }
}

/// Creates a sparse file that is larger than all limits, and returns its path.
fn huge_file(world: &World) -> String {
    let path = world.path("huge");
    std::fs::File::create(&path).and_then(|file| file.set_len(100 << 20)).expect("writable");
    path.display().to_string()
}

#[test]
fn each_documented_limit_is_enforced_and_named() {
    let world = with_manager("limits");
    let referred = [
        manifest("Service", "web", "image: localhost/a, replicas: 0"),
        manifest("Secret", "s", "stringData: a"),
        manifest("Config", "c", "stringData: a"),
    ];
    let _ = save_and_apply(&world, referred.concat()).succeeded();
    // With one invalid document, the manager validates the others and creates nothing.
    let validate = |text: String| save_and_apply(&world, text + &manifest("Nothing", "invalid", ""));
    let limits = documented();
    assert!(!limits.is_empty());
    for (what, limit) in limits {
        if let Some(largest) = manifest_with(&what, limit) {
            assert_says(&validate(largest).failed(2), "\"Nothing\" is not a kind");
        }
        let refused = manifest_with(&what, limit + 1).map_or_else(|| exceed(&world, &what, limit), validate);
        let is_named = refused.stderr.split([' ', ';', '\n']).any(|word| word.parse() == Ok(limit));
        assert!(refused.code != 0 && is_named, "{what}: {:.500}", refused.stderr);
    }
}

#[test]
fn a_huge_secret_is_refused_with_the_limit_of_secrets() {
    let world = with_manager("huge");
    assert_says(&world.warren(&["secret", "create", "a", &huge_file(&world)]).failed(2), "limit of 512000 bytes");
}
