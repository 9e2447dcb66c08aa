//! What goes wrong with a project says why, and what to do.

use std::fs;

use warren_tests::{Cli as _, World, find, start_two_nodes};

use super::{Project, error};

#[test]
fn an_unhealthy_update_shows_its_log_its_check_and_its_stale_volume() {
    const COMPOSE: &str = r#"
services:
  api:
    build: .
    init: true
    command: sh -c 'echo listening; exec httpd -f'
    volumes: [/modules]
    healthcheck: {test: CHECK, interval: 1s, retries: 1}
"#;
    let world = World::with_warren("compose-unhealthy");
    let project = Project::new(&world, &COMPOSE.replace("CHECK", "exit 0"));
    project.write("Dockerfile", "FROM scratch\nCOPY sh /bin/\n");
    fs::copy(find("busybox"), project.directory.join("sh")).expect("a copy");
    let _ = project.compose("up --wait --timeout 300").succeeded();

    for command in ["why api", "service logs api", "container exec api true"] {
        assert!(project.warren_line(command).failed(3).ends_with("did you mean shop/api?"), "{command}");
    }
    assert!(project.warren_line("service ls").stderr.contains("(shop)"));
    assert_eq!(project.warren_line("container exec shop/api sh -c pwd").succeeded(), "/\n");

    project.write("compose.yaml", COMPOSE.replace("CHECK", "curl localhost"));
    let failed = project.compose("up --wait --timeout 300");
    assert_eq!(failed.code, 1, "{failed:?}");
    for words in
        ["code 127: /bin/sh: curl: not found", "last output of api-1:\n  listening", "`warren compose up -V api`"]
    {
        assert!(failed.stderr.contains(words), "{words}: {failed:?}");
    }
}

#[test]
fn volumes_on_two_nodes_are_refused_with_the_move_that_helps() {
    let (world, _other, _second) = start_two_nodes("compose-split", &[]);
    let project =
        Project::new(&world, "services: {both: {image: $IMAGE, volumes: [one:/1, two:/2]}}\nvolumes: {one: , two: }");
    for volume in ["one --node node-1", "two --node node-2"] {
        let _ = project.warren_line(&format!("volume create --stack shop {volume}")).succeeded();
    }
    let refused = error(project.compose("up --dry-run"), 2);
    assert!(refused.starts_with("error: compose.yaml:1: services.both.volumes: "), "{refused}");
    let _ = project.warren_line(refused.split("`warren ").nth(1).expect("a command").trim_end_matches('`')).succeeded();
    assert_eq!(project.changes("up"), ["service both created"]);
}

#[test]
fn one_refusal_has_all_the_settings_that_a_project_needs() {
    const COMPOSE: &str = r#"
services:
  vpn: {image: $IMAGE, network_mode: host, cap_add: [NET_ADMIN, CHOWN], devices: [/dev/net/tun]}
  media: {image: $IMAGE, volumes: ["/srv/my films:/films", /etc/localtime:/etc/localtime:ro, bound:/bound]}
volumes: {bound: {driver_opts: {type: none, o: bind, device: /mnt}}}
"#;
    let mut world = World::empty("compose-policy");
    let start = |world: &mut World| {
        let permissive = world.manager_command();
        let mut manager = World::binary("warren-manager");
        manager.args(permissive.get_args().take_while(|word| *word != "--allow-host-network")).arg("--bootstrap");
        manager.env("WARREN_CONFIG_DIR", world.directory.path());
        world.start_manager_as(manager);
    };
    start(&mut world);
    let refused = error(Project::new(&world, COMPOSE).compose("up"), 2);
    let (_, settings) = refused.split_once("restart Warren there:").expect(&refused);
    assert!(!settings.contains("privileged") && !settings.contains("CHOWN"), "{settings}");

    fs::write(world.path("manager.toml"), settings).expect("writable");
    let _ = world.manager.take().expect("it runs").terminate();
    start(&mut world);
    let _ = Project::new(&world, COMPOSE).compose("up").succeeded();
}
