//! Builds that depend on each other, on the builder's quirks, or on `compose build`.

use std::fs;

use warren_tests::{World, find};

use super::Project;

#[test]
fn images_are_built_after_their_bases_in_a_path_with_a_comma() {
    const COMPOSE: &str = r#"
name: shop
services:
  app:
    build: {dockerfile: app.in, secrets: [key], additional_contexts: {tools: "service:tools"}}
    depends_on: [base]
  base: {image: localhost/base, build: ., scale: 0}
  tools: {build: ., scale: 0}
secrets: {key: {file: key}}
"#;
    let world = World::with_warren("compose-builds");
    let project = Project { directory: world.path("a,b"), ..Project::new(&world, "") };
    project.write("compose.yaml", COMPOSE);
    project.write("key", "key");
    project.write("Dockerfile", "FROM scratch\nCOPY busybox version /\n");
    let copy_key = r#"RUN --mount=type=secret,id=key ["/busybox", "cp", "/run/secrets/key", "/key"]"#;
    project.write("app.in", format!("FROM localhost/base\nCOPY --from=tools /version /tools\n{copy_key}\n"));
    fs::copy(find("busybox"), project.directory.join("busybox")).expect("a copy");
    let versions = || project.compose("run --rm --no-deps app /busybox cat /version /tools /key").succeeded();

    project.write("version", "1");
    let _ = project.compose("build").succeeded();
    project.write("version", "2");
    let _ = project.compose("up --no-build --scale app=0").succeeded();
    assert_eq!(versions(), "11key");
    let _ = project.compose("up --scale app=0").succeeded();
    assert_eq!(versions(), "22key");
}

#[test]
fn a_docker_that_is_podman_keeps_the_health_check() {
    let world = World::with_warren("compose-podman");
    let project = Project::new(&world, "services: {web: {build: ., init: true, command: /busybox httpd -f}}");
    project.write("Dockerfile", "FROM scratch\nCOPY busybox /\nHEALTHCHECK CMD [\"/busybox\", \"true\"]\n");
    // The script of the package podman-docker, which cannot be installed beside Docker.
    project.write("bin/docker", "#!/bin/sh\nexec podman \"$@\"\n");
    fs::copy(find("busybox"), project.directory.join("busybox")).expect("a copy");
    let _ =
        project.shell("chmod +x bin/docker; PATH=$PWD/bin:$PATH; unset WARREN_BUILDER; compose up --wait").succeeded();
    assert_eq!(project.containers("web")[0]["status"]["health"], "HEALTH_HEALTHY");
}
