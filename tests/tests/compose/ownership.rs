//! What `up` and `down` change, and what they leave alone.

use std::fs;

use warren_tests::Cli as _;

use super::{Project, error, only_manager};

const COMPOSE: &str = r#"
volumes: {data: {}, dumps: {}}
secrets: {key: {file: key}}
services:
  web: {image: $IMAGE, command: [one], depends_on: [db]}
  db: {image: $IMAGE, command: [one], volumes: ["data:/data"]}
  debug: {image: $IMAGE, profiles: [debug], volumes: ["dumps:/dumps"]}
"#;

#[test]
fn orphans_and_inactive_profiles_stay_with_what_they_use() {
    const OLD: &str = "  old: {image: $IMAGE, secrets: [key], x-warren: {host: old.test, port: 80}}";
    let world = only_manager("compose-orphans");
    let project = Project::new(&world, &format!("{COMPOSE}{OLD}"));
    project.write("key", "value");
    assert_eq!(project.changes("up web"), ["service db created", "service web created", "volume data created"]);
    assert_eq!(project.changes("up debug --remove-orphans"), ["service debug created", "volume dumps created"]);
    assert_eq!(project.changes("up"), ["ingress old created", "secret key created", "service old created"]);

    project.write("compose.yaml", COMPOSE.replace("one", "two"));
    assert_eq!(project.changes("up --no-deps web"), ["service web updated"]);
    assert_eq!(project.changes("up"), ["service db updated"]);
    let plan = project.compose("up").succeeded();
    for line in ["service old kept: it is no longer in the project", "secret key kept: service old uses it"] {
        assert!(plan.contains(line), "{plan}");
    }
    assert_eq!(project.changes("down -v web"), ["service web removed"]);
    assert_eq!(project.changes("down -v"), ["service db removed", "volume data removed"]);
    let _ = project.compose("up").succeeded();
    assert_eq!(
        project.changes("up --remove-orphans"),
        ["ingress old removed", "secret key removed", "service old removed"]
    );

    // Without a file, everything goes, whichever profile has started it.
    fs::remove_file(project.directory.join("compose.yaml")).expect("removable");
    assert!(project.compose("down -v -p shop --dry-run").succeeded().contains("volume dumps would be removed"));
    assert_eq!(project.changes("-p shop down"), ["service db removed", "service debug removed", "service web removed"]);
    assert_eq!(project.changes("down -v -p shop"), ["volume data removed", "volume dumps removed"]);
    assert!(project.changes("down -p shop").is_empty());
}

#[test]
fn objects_that_the_project_did_not_create_are_never_changed() {
    const MANIFEST: &str =
        "apiVersion: warren.io/v1\nkind: Service\nmetadata: {name: debug}\nspec: {image: localhost/x}";
    let world = only_manager("compose-owner");
    let project = Project::new(&world, COMPOSE);
    project.write("manifest.yaml", MANIFEST);
    for command in ["apply -f manifest.yaml", "volume create data", "secret create key manifest.yaml"] {
        let _ = project.warren_line(&format!("--stack shop {command}")).succeeded();
    }
    let export = || project.warren_line("export --stack shop").succeeded();
    let before = export();

    assert!(project.compose("up").failed(5).contains("has service debug, which is not from a Compose file"));
    assert!(project.compose("up -p default").failed(5).contains("--stack default"));
    assert!(project.changes("down -v --remove-orphans").is_empty());
    let refused = error(project.compose("up --stack shop --profile debug"), 2);
    assert!(refused.contains("compose.yaml:7: services.debug: stack shop already has service debug"), "{refused}");
    assert_eq!(project.changes("up --stack shop --remove-orphans"), ["service db created", "service web created"]);
    for command in ["up", "down"] {
        let refused = project.compose(&format!("{command} -p blog --stack shop")).failed(5);
        assert!(refused.contains("belongs to the project shop"), "{refused}");
    }
    assert_eq!(project.changes("down -v -p shop"), ["service db removed", "service web removed"]);
    assert_eq!(export(), before);

    // Declaring a volume as external protects it, although the project has created it.
    assert_eq!(project.changes("up db --stack staging"), ["service db created", "volume data created"]);
    project.write("compose.yaml", COMPOSE.replace("data: {}", "data: {external: true}"));
    assert_eq!(project.changes("down -v --stack staging"), ["service db removed"]);
}

#[test]
fn an_unrelated_directory_of_the_same_name_is_noticed() {
    const COMPOSE: &str = "{services: {db: {image: $IMAGE, init: true, command: sleep 6000, volumes: ['data:/data']}}, volumes: {data: }}";
    let world = warren_tests::World::with_warren("compose-origin");
    let project = Project::new(&world, COMPOSE);
    ["one/deploy", "one/blog/deploy", "two/deploy"]
        .iter()
        .for_each(|at| project.write(&format!("{at}/compose.yaml"), COMPOSE));
    let repositories = "cd one; git init -q; git add .
        for n in 1 2; do git -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m $n; done
        git clone -q . ../clone; git -C ../clone remote rm origin; git clone -q --depth 1 file://$PWD ../shallow";
    let _ = project.shell(repositories).succeeded();
    let warns = |at: &str, command: &str| {
        let output = project.shell(&format!("cd {at}/deploy; compose {command}"));
        assert_eq!(output.code, 0, "{output:?}");
        output.stderr.contains("was deployed from") && output.stderr.contains("/one/deploy")
    };
    assert_eq!(
        ["one", "clone", "shallow", "one/blog", "two"].map(|at| warns(at, "up")),
        [false, false, false, true, true]
    );
    for command in ["down -v", "down -v db", "up --import-volumes --replace-volumes data"] {
        let refused = error(project.shell(&format!("cd two/deploy; compose {command}")), 1);
        assert!(refused.contains("nothing was changed") && refused.contains("--yes"), "{command}: {refused}");
    }
    let _ = world.warren_line("service inspect deploy/db").succeeded();
    assert!(warns("two", "down -v --dry-run") && warns("two", "down"));
    let _ = error(project.shell("cd two/deploy; compose down -v"), 1);

    let mut down = project.warren_command();
    down.args(["compose", "down", "-v"]).current_dir(world.path("shop/two/deploy"));
    let mut terminal = warren_tests::Terminal::start(&mut down, 24, 200);
    terminal.until("[y/N]");
    terminal.type_in("\n");
    assert_eq!(terminal.ended().code(), Some(1));
    let _ = world.warren_line("volume inspect deploy/data").succeeded();
    assert!(!warns("clone", "down -v"), "a checkout of its repository");
    let _ = world.warren_line("volume inspect deploy/data").failed(3);

    assert!(!warns("one", "up") && warns("two", "down -v --yes"));
    assert!(!warns("one", "up") && warns("two", "up --yes") && !warns("two", "up"));
}
