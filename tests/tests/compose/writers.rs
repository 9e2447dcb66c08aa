//! One writer after another on a project's volumes.

use warren_tests::{Cli as _, World, until};

use super::{Project, only_manager};

/// Logs its start and its end in the volume. After SIGTERM, it ends only when the test lets it.
const DATABASE: &str = r#"
services:
  NAME:
    image: $IMAGE
    command:
      - sh
      - -c
      - |
        trap 'until rm /data/may-end; do sleep 0.2; done; echo NAME ends >> /data/log; exit' TERM
        echo NAME starts >> /data/log
        sleep 86400 & wait
    stop_grace_period: 5m
    volumes: [data:/data]
volumes: {data: {}}
"#;

#[test]
fn a_renamed_service_and_its_rollback_wait_for_the_old_writer() {
    let world = World::with_warren("writers");
    let project = Project::new(&world, &DATABASE.replace("NAME", "db"));
    let _ = project.compose("up --wait --timeout 300").succeeded();
    let data = world.volume_directory("shop/data");
    let log = || std::fs::read_to_string(data.join("log")).unwrap_or_default();
    until("it has started", || (!log().is_empty()).then_some(()));

    project.write("compose.yaml", DATABASE.replace("NAME", "pg"));
    for (command, old, new) in [("compose up --remove-orphans", "db", "pg"), ("stack rollback shop", "pg", "db")] {
        let before = log();
        let _ = project.warren_line(command).succeeded();
        until("`why` names the old writer", || {
            assert_eq!(log(), before, "both run");
            let why = world.warren(&["why", &format!("shop/{new}")]).stdout;
            why.contains(&format!("waits for {old}-1 to end, which writes to volume data")).then_some(())
        });
        std::fs::write(data.join("may-end"), "").expect("writable");
        until("the successor starts", || (log() == format!("{before}{old} ends\n{new} starts\n")).then_some(()));
    }
}

#[test]
fn a_second_writer_that_the_files_do_not_declare_gets_a_warning() {
    let world = only_manager("second-writer");
    let files = |names: &[&str]| {
        let services: Vec<_> =
            names.iter().map(|name| format!("{name}: {{image: $IMAGE, volumes: [data:/data]}}")).collect();
        format!("services: {{{}}}\nvolumes: {{data: {{}}}}", services.join(", "))
    };
    let project = Project::new(&world, &files(&["db", "backup"]));
    let warnings = |command: &str| -> Vec<String> {
        let output = project.warren_line(&format!("--stack shop {command}"));
        assert_eq!(output.code, 0, "{output:?}");
        let lines = output.stderr.lines().filter_map(|line| line.strip_prefix("warning: "));
        lines.filter_map(|line| Some(line.split_once(" write to volume data")?.0.to_owned())).collect()
    };
    assert!(warnings("compose up").is_empty());
    assert_eq!(warnings("service scale db 2"), ["all replicas of db"]);
    assert!(warnings("service scale db 3").is_empty());

    project.write("compose.yaml", files(&["pg", "backup"]));
    assert_eq!(warnings("compose up --dry-run"), ["pg and db both"]);
    project.write("compose.yaml", files(&["pg"]));
    assert!(warnings("compose up --remove-orphans").is_empty());

    let image = warren_tests::image_name();
    assert!(warnings(&format!("service create reader --image {image} --mount data:/data:ro")).is_empty());
    assert_eq!(warnings(&format!("job run --name fix --detach --mount data:/data {image}")), ["fix and pg both"]);
    assert_eq!(warnings(&format!("service create copy --image {image} --mount data:/data")), ["copy and pg both"]);
}
