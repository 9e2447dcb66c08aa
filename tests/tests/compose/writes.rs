//! What containers write outside of volumes.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_tests::{Cli as _, Site, World, start_two_nodes, until};

use super::Project;

const UPLOADS: &str = r#"
services:
  web:
    image: $IMAGE
    init: true
    restart: always
    command: httpd -f
    volumes: ["./uploads:/uploads", "./app.db:/app.db", "./settings:/settings"]
    deploy: {update_config: {monitor: 1ms}}
"#;
const UP: &str = "up --remove-orphans --wait --timeout 300";

impl<'a> Project<'a> {
    fn with_uploads(world: &'a World) -> Self {
        Self::with_uploads_as(world, UPLOADS)
    }

    fn with_uploads_as(world: &'a World, compose: &str) -> Self {
        let project = Self::new(world, compose);
        for file in ["uploads/README", "app.db", "settings"] {
            project.write(file, "1 ");
        }
        let _ = project.compose(UP).succeeded();
        project
    }

    /// Returns the id of a service's container, once it is the only one that runs.
    fn only_container(&self, service: &str) -> String {
        let runs = |container: &Value| container["status"]["state"] == "CONTAINER_STATE_RUNNING";
        until("one container runs", || {
            let running: Vec<_> = self.world.containers(&format!("shop/{service}")).into_iter().filter(runs).collect();
            <[Value; 1]>::try_from(running).ok()?[0]["id"].as_str().map(str::to_owned)
        })
    }

    fn sh(&self, service: &str, script: &str) -> String {
        self.warren(&["container", "exec", &self.only_container(service), "--", "sh", "-ec", script]).succeeded()
    }

    /// Runs a command, and waits until another container of `web` runs.
    fn replace_by(&self, command: &str) {
        let before = self.only_container("web");
        let _ = self.warren_line(command).succeeded();
        until("it is replaced", || (self.only_container("web") != before).then_some(()));
    }
}

#[test]
fn uploads_outlive_their_containers_until_down_deletes_them() {
    let (world, _other, _second) = start_two_nodes("uploads", &[]);
    let project = Project::with_uploads(&world);
    let files = |service| project.sh(service, "cat /uploads/* /app.db");
    project.sh("web", "printf 'photo ' > /uploads/photo; printf row >> /app.db");
    project.write("uploads/README", "2 ");
    let _ = project.compose(UP).succeeded();
    assert_eq!(files("web"), "2 photo 1 row", "after an update");
    project.replace_by("container kill shop/web-1");
    assert_eq!(files("web"), "2 photo 1 row", "after a crash");
    for warnings in [project.compose("up").stderr, project.warren_line("why shop/web").stderr] {
        assert!(warnings.contains("add `x-warren: {volumes: [/uploads]}`"), "{warnings}");
        assert!(warnings.contains("its copy of ./app.db") && !warnings.contains("./settings"), "{warnings}");
    }

    let _ = project.compose("down").succeeded();
    project.write("compose.yaml", UPLOADS.replace("web:", "site:"));
    let _ = project.compose(UP).succeeded();
    assert_eq!(files("site"), "2 photo 1 row", "after `down` and a rename");

    let _ = project.compose("down -v").succeeded();
    let _ = project.compose(UP).succeeded();
    assert_eq!(files("site"), "2 1 ");
}

#[test]
fn another_project_in_the_stack_neither_gets_nor_deletes_a_copy() {
    let world = World::with_warren("shared-uploads");
    let project = Project::with_uploads(&world);
    let run = |arguments: &str| drop(project.warren_line(&format!("--stack shop compose {arguments}")).succeeded());
    project.sh("web", "printf photo > /uploads/photo");
    until("the write is known", || project.warren_line("why shop/web").stderr.contains("./uploads").then_some(()));
    run("down");

    project.write("blog.yaml", UPLOADS.replace("web:", "blog:"));
    run(&format!("-p blog -f blog.yaml {UP}"));
    assert_eq!(project.sh("blog", "cat /uploads/*"), "1 ");
    run("-p blog down -v");
    run(UP);
    assert_eq!(project.sh("web", "cat /uploads/*"), "1 photo");

    run("down -v web");
    run(UP);
    assert_eq!(project.sh("web", "cat /uploads/*"), "1 ");
}

#[test]
fn a_slot_leaves_a_drained_node_and_a_volume_takes_over_its_writes() {
    let (world, _other, _second) = start_two_nodes("uploads-volume", &[]);
    let project = Project::with_uploads(&world);
    project.sh("web", "printf photo > /uploads/photo");
    until("the write is known", || project.warren_line("why shop/web").stderr.contains("./uploads").then_some(()));
    let home = project.containers("web")[0]["nodeId"].as_str().expect("a node").to_owned();
    project.replace_by(&format!("node drain {home}"));
    assert_eq!(project.sh("web", "cat /uploads/*"), "1 ");
    let events = project.warren_line("events --stack shop --type service.writes_left_behind").succeeded();
    assert!(events.contains("slot 1 starts without what it wrote to ./uploads"), "{events}");
    let why = project.warren_line("why shop/web").stderr;
    assert!(why.contains("new ones start without those files") && !why.contains("x-warren"), "{why}");

    let _ = project.warren(&["node", "uncordon", &home]).succeeded();
    project.write("compose.yaml", format!("{UPLOADS}    x-warren: {{volumes: [/uploads, /app.db]}}"));
    let _ = project.compose(UP).succeeded();
    assert_eq!(project.sh("web", "cat /app.db /uploads/*"), "1 1 photo", "a file stays a file");
    assert!(!project.warren_line("why shop/web").stderr.contains("has written"));
}

#[test]
fn a_volume_takes_over_what_the_previous_container_first_writes_as_it_stops() {
    let world = World::with_warren("last-upload");
    let saves =
        UPLOADS.replace("httpd -f", r#"sh -c 'trap "printf photo > /uploads/photo; exit" TERM; httpd -f & wait'"#);
    let project = Project::with_uploads_as(&world, &saves);
    project.write("compose.yaml", format!("{UPLOADS}    x-warren: {{volumes: [/uploads]}}"));
    let _ = project.compose(UP).succeeded();
    assert_eq!(project.sh("web", "cat /uploads/*"), "1 photo");
}

#[test]
fn a_volume_takes_over_the_writes_of_a_service_that_is_renamed_with_it() {
    let world = World::with_warren("renamed-uploads");
    let project = Project::with_uploads(&world);
    project.sh("web", "printf photo > /uploads/photo");
    until("the write is known", || project.warren_line("why shop/web").stderr.contains("./uploads").then_some(()));
    project.write("compose.yaml", UPLOADS.replace("web:", "site:") + "    x-warren: {volumes: [/uploads]}");
    let _ = project.compose(UP).succeeded();
    assert_eq!(project.sh("site", "cat /uploads/*"), "1 photo");
}

#[test]
fn a_restart_keeps_files_and_hostname_also_across_a_reboot() {
    const COMPOSE: &str = r#"
services:
  web: {image: $IMAGE, init: true, restart: always, command: sh -c 'hostname >> /starts; exec httpd -f'}
"#;
    let mut site = Site::new("kept-root", 1, 0).and_cluster();
    site.world.use_manager(site.managers[0].socket());
    let hostnames = |site: &Site, starts: usize| {
        until(&format!("start {starts}"), || {
            let read = site.world.warren_line("container exec shop/web-1 -- cat /starts").stdout;
            (read.lines().count() == starts).then(|| read.lines().map(str::to_owned).collect::<BTreeSet<_>>())
        })
    };
    let _ = Project::new(&site.world, COMPOSE).compose(UP).succeeded();
    let first = hostnames(&site, 1);
    let _ = site.world.warren_line("container kill shop/web-1").succeeded();
    assert_eq!(hostnames(&site, 2), first);
    site.power_off(0);
    site.power_on(0);
    assert_eq!(hostnames(&site, 3), first);

    let _ = site.world.warren_line("service update shop/web --env NEW=1").succeeded();
    assert_ne!(hostnames(&site, 1), first, "an update is a new container");
    let _ = Project::new(&site.world, COMPOSE).compose("down").succeeded();
    until("nothing is left", || site.machines[0].leftovers().is_empty().then_some(()));
}
