//! Written project files and host paths in backups. The machines of a test share their host paths.

use std::fs;

use warren_tests::{Cli as _, Disk, Process, Site, World, run, until};

use super::{Project, error};
use crate::security::attacks::closed;

/// Nothing ties `web` to a node.
const COMPOSE: &str = r"
x-service: &service {image: $IMAGE, init: true, command: sleep 6000}
services:
  db: {<<: *service, volumes: [data:/data]}
  web:
    <<: *service
    volumes: [./uploads:/d/uploads, ./settings:/d/settings, ./untouched:/untouched, '$HOST/my [media]:/d/media', '$HOST/key:/d/key']
volumes: {data: }
";

fn project(world: &World) -> Project<'_> {
    let project = Project::new(world, COMPOSE);
    project.write(".env", format!("HOST={}", world.path("host").display()));
    ["uploads/README", "uploads/sample", "settings", "untouched"].iter().for_each(|file| project.write(file, "1\n"));
    project
}

fn deploy(world: &World) -> Project<'_> {
    let project = project(world);
    project.write("../host/key", "");
    let _ = project.compose("up --wait").succeeded();
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("enable --host-paths").succeeded();
    project
}

impl Project<'_> {
    fn in_web(&self, script: &str) -> String {
        self.warren(&["compose", "exec", "web", "sh", "-ec", &format!("cd /d; {script}")]).succeeded()
    }

    /// Writes new data everywhere.
    fn work(&self, name: &str) {
        self.in_db(&format!("head -c 99999 /dev/urandom >/data/{name}"));
        self.in_web(&format!(
            "for f in uploads/{name} media/{name} settings key; do head -c 9999 /dev/urandom >$f; chown 7:8 $f; chmod 640 $f; done
             rm -f uploads/sample; ln -s /etc media/link-{name}; chown 9 media"
        ));
    }

    fn content(&self) -> String {
        let list = "find * | sort | xargs stat -c '%N %u:%g %a'; find * -type f | sort | xargs sha256sum";
        self.in_db(&format!("cd /data; {list}")) + &self.in_web(list)
    }
}

#[test]
fn all_data_survives_the_loss_of_two_machines() {
    let mut site = Site::new("backup-mounts", 1, 2).and_cluster();
    let _ = project(&site.world).shell(r#"for n in 0 2; do "$0" node cordon node-$n; done"#).succeeded();
    deploy(&site.world);

    for (lost, next) in [(1, 2), (2, 0)] {
        let shop = project(&site.world);
        shop.work(&format!("on-{lost}"));
        let expected = shop.content();
        assert!(shop.backup("run --wait").succeeded().contains("1 volume, 4 mounts"));
        let _ = shop.warren_line(&format!("node uncordon node-{next}")).succeeded();
        site.power_off(lost);
        fs::remove_dir_all(site.world.path("host")).expect("removable");
        site.wait_for_nodes(0, "DOWN", 1);

        let shop = project(&site.world);
        let remove = || shop.warren_line(&format!("node rm --force node-{lost}")).succeeded();
        if lost == 2 {
            remove();
        }
        // It goes on without its files, and neither its writes nor their backup may hide those.
        until("web runs elsewhere", || {
            (shop.compose("exec web touch /d/uploads/meanwhile /d/media/meanwhile").code == 0).then_some(())
        });
        assert!(error(shop.backup("run --wait"), 1).contains("is partial"));
        assert!(
            shop.warren_line("problems --stack shop").stdout.contains(&format!("mount shop:./uploads@node-{lost}"))
        );

        let restore = shop.backup("restore --wait");
        let displaced =
            restore.stderr.lines().find_map(|line| line.split_once("keeps them in ")).expect(&restore.stderr).1;
        let _ = shop.shell(&format!("ls {displaced}/*/meanwhile")).succeeded();
        assert!(restore.succeeded().contains("the data is restored"));
        shop.in_web("rm uploads/meanwhile");
        assert_eq!(shop.content(), expected);
        if lost == 1 {
            remove();
        }
        assert!(!shop.warren_line("problems").stdout.contains("mount"));
    }
}

#[test]
fn a_stack_gets_its_mounts_back_with_the_current_project_files() {
    let world = World::with_warren("backup-stack-mounts");
    let shop = deploy(&world);
    shop.work("first");
    let expected = shop.content();
    let _ = shop.backup("run --wait").succeeded();
    shop.work("second");
    assert!(
        error(shop.backup(&format!("restore --volume shop:{}/key", world.path("host").display())), 1)
            .contains("is not empty")
    );
    let _ = shop.backup("restore --stack shop --force --wait").succeeded();
    assert_eq!(shop.content(), expected);

    shop.write("uploads/README", "2\n");
    let _ = shop.shell("compose exec web rm /d/uploads/first; compose up --wait").succeeded();
    let _ = shop.backup("restore --volume shop:./uploads --force --wait").succeeded();
    assert_eq!(shop.in_web("ls uploads; cat uploads/README"), "README\nfirst\n2\n");

    let copied = shop.backup("restore --stack staging --from shop --wait").succeeded();
    assert!(copied.contains("it would replace the other stack's files"), "{copied}");
    let _ = shop.compose("up --stack staging --wait").succeeded();
    assert_eq!(shop.compose("--stack staging exec web ls /d/uploads").succeeded(), "README\nfirst\n");

    shop.write("compose.yaml", COMPOSE.replace("  web:\n", "  web:\n    x-warren: {volumes: [/d/uploads]}\n"));
    let _ = shop.compose("up --wait").succeeded();
    let restored = shop.backup("restore --stack shop --force --wait").succeeded();
    assert!(
        restored.contains("no replica has it now") && restored.contains("another stack writes there too"),
        "{restored}"
    );
    assert!(error(shop.backup("restore --volume shop:./uploads --force --wait"), 1).contains("no replica has it now"));
    let shared = shop.backup(&format!("restore --volume shop:{}/key --force --dry-run", world.path("host").display()));
    assert!(shared.stderr.contains("stack staging writes to mount"), "{}", shared.stderr);
}

#[test]
fn a_replica_that_has_left_its_files_is_led_back_to_them() {
    let site = Site::new("backup-left", 1, 1).and_cluster();
    let shop = Project::new(
        &site.world,
        "services: {web: {image: $IMAGE, init: true, command: sleep 6000, volumes: ['./uploads:/d']}}",
    );
    shop.write("uploads/README", "1");
    let _ = shop.shell(r#""$0" node cordon node-0; compose up --wait; "$0" node uncordon node-0"#).succeeded();
    let _ = shop.enable_backups(&shop.directory_repository()).succeeded();
    shop.in_web("touch first");
    let _ = shop.backup("run --wait").succeeded();
    let _ = shop.shell(r#""$0" node drain node-1 --wait; "$0" node uncordon node-1"#).succeeded();
    shop.in_web("touch second");
    let _ = shop.backup("run --wait").succeeded();
    assert!(shop.backup("restore --stack shop --dry-run").succeeded().contains("@node-0"));

    let problems = shop.warren_line("problems").succeeded();
    let advice = problems.split_once("to return to it").expect(&problems).1.split('`').skip(1).step_by(2);
    for (command, wait) in advice.zip(["", " --wait"]) {
        let _ = shop.warren_line(&format!("{}{wait}", command.trim_start_matches("warren "))).succeeded();
    }
    assert_eq!(shop.in_web("ls"), "README\nfirst\n");
    assert!(!shop.warren_line("problems").stdout.contains("mount"));
    let _ = shop.backup("restore --volume shop:./uploads@node-0 --force --wait").succeeded();
    assert_eq!(shop.in_web("ls"), "README\nsecond\n");
}

#[test]
fn a_host_path_is_restored_only_within_its_file_system_and_the_policy() {
    let mut world = World::with_warren("backup-host-path");
    let media = world.path("host/my [media]");
    let _disk = Disk::new(&media, 10);
    let shop = deploy(&world);
    shop.work("first");
    let expected = shop.content();
    let _ = shop.backup("run --wait").succeeded();
    shop.work("second");

    let inner = media.join("inner").display().to_string();
    let _ = run("mount", &["--mkdir", "-t", "tmpfs", "none", &inner]).succeeded();
    let refusals = ["restore --stack shop --force", "run --wait"].map(|command| shop.backup(command));
    let _ = run("umount", &[&inner]).succeeded();
    assert!(refusals.map(|refusal| error(refusal, 1)).iter().all(|why| why.contains("another file system")));
    let first = shop.warren_line("backup ls").succeeded().lines().nth(1).expect("a row")[..10].to_owned();
    let _ = shop.backup(&format!("restore --stack shop --force --wait --backup {first}")).succeeded();
    assert_eq!(shop.content(), expected);

    let _ = world.agent.take().expect("it runs").terminate();
    world.agent = Some(Process::start("agent", &mut closed(&world.agent_command()), world.directory.path()));
    world.wait_ready();
    assert!(world.warren_line("backup restore --stack shop --force").failed(1).contains("--allow-host-path"));
}

#[test]
fn a_renamed_service_gets_its_files_and_the_repository_is_never_rolled_back() {
    const COMPOSE: &str =
        "services: {site: {image: $IMAGE, init: true, command: sleep 6000, volumes: ['./uploads:/d', '$HOST:/host']}}";
    let world = World::with_warren("backup-renamed");
    let shop = project(&world);
    shop.write("compose.yaml", COMPOSE);
    let _ = shop.shell("compose up --wait; compose exec site touch /d/first").succeeded();
    let _ = shop.enable_backups(&world.path("host/repository").display().to_string()).succeeded();
    let _ = shop.backup("enable --host-paths").succeeded();
    assert!(error(shop.backup("run --wait"), 1).contains("it has files of the repository"));

    shop.write("compose.yaml", COMPOSE.replace("site", "web"));
    let _ = shop.shell("compose up --wait --remove-orphans; compose exec web rm -f /d/first").succeeded();
    let _ = shop.backup("restore --stack shop --force --wait").succeeded();
    shop.in_web("test -e first");
}
