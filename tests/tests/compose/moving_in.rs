//! `up --import-volumes`, with the real engines.

use warren_tests::{Docker, World};

use super::{Project, error};

const COMPOSE: &str = r#"
services:
  db:
    image: $IMAGE
    network_mode: none
    volumes: [named:/srv/named, /srv/anonymous, ./data:/srv/directory]
volumes: {named: }
"#;
const WRITE: &str =
    "for d in /srv/*; do echo 17 >$d/PG_VERSION; ln -s PG_VERSION $d/link; chown -hR 70:71 $d; chmod 700 $d; done";
const LIST: &str = "sh -c 'stat -c \"%N %u:%g %a\" /srv/* /srv/*/*; cat /srv/*/link'";

#[cfg(target_arch = "x86_64")]
#[test]
fn a_project_moves_in_from_docker_with_its_data() {
    let world = World::with_warren("compose-import");
    let docker =
        Docker::start(&world, &["--bridge", "none", "--iptables=false", "--cgroup-parent", &world.cgroup_parent()]);
    let mut project = Project::new(&world, COMPOSE);
    let program = warren_tests::tool("docker-compose-5.5.1/docker-compose").display().to_string();
    project.environment.extend([("DOCKER_HOST", docker.socket.clone()), ("THEIRS", program)]);
    let shell = |line: &str| project.shell(line).succeeded();
    let written = shell(&format!("\"$THEIRS\" up -d; \"$THEIRS\" exec db sh -c '{WRITE}'; \"$THEIRS\" exec db {LIST}"));
    let objects = || shell("docker ps -aq; docker images -q; docker volume ls -q");
    let before = objects();

    assert!(error(project.compose("up"), 2).contains("--import-volumes"));
    assert!(error(project.compose("up --import-volumes"), 1).contains("`docker compose stop`"));
    shell("\"$THEIRS\" stop; compose up --import-volumes");
    assert_eq!(shell(&format!("compose exec db {LIST}")), written);

    shell("compose exec db touch /srv/named/later; compose stop");
    assert!(error(project.compose("up --import-volumes"), 5).contains("nothing was imported"));
    shell("compose up; compose exec db ls /srv/named/later");
    assert_eq!(shell(&format!("\"$THEIRS\" start; \"$THEIRS\" exec db {LIST}; \"$THEIRS\" stop")), written);
    assert_eq!(objects(), before);
}

#[test]
fn a_volume_of_podman_is_named_and_replaces_data_only_on_request() {
    let world = World::with_warren("compose-replace");
    let project = Project::new(&world, COMPOSE);
    let shell = |line: &str| project.shell(line).succeeded();
    shell(&format!("podman volume create shop_named; {}", WRITE.replace("/srv/*", "../buildah/root/volumes/*/_data")));

    let warned = project.compose("up").stderr;
    assert!(
        warned.contains("podman's volume shop_named: `warren compose up --import-volumes --replace-volumes named`"),
        "{warned}"
    );
    shell("compose exec db touch /srv/named/installed");
    assert!(error(project.compose("up --import-volumes"), 5).contains("--replace-volumes named"));
    shell("compose exec db ls /srv/named/installed; compose up --import-volumes --replace-volumes named");
    let listed = shell(&format!("compose exec db {LIST}"));
    assert!(
        listed.contains("/srv/named 70:71 700\n/srv/named/PG_VERSION 70:71 ") && !listed.contains("installed"),
        "{listed}"
    );
}
