//! What Warren says about backups is true, and following it loses nothing.

use warren_tests::{Cli as _, World};

use super::{COMPOSE, Project};

#[test]
fn a_backup_before_a_restore_keeps_the_one_to_restore() {
    let world = World::with_warren("backup-before");
    let project = Project::new(&world, COMPOSE);
    let _ = project.enable_backups(&project.directory_repository()).succeeded();
    let _ = project.backup("run --wait").succeeded();
    let wanted = project.last_backup()["id"].as_str().expect("an id").to_owned();
    for (rules, options, is_kept) in [
        ("--keep-last 0 --keep-daily 30 --keep-weekly 0 --keep-monthly 0", "--wait", true),
        ("--keep-daily 0 --keep-monthly 2", "--wait", true),
        ("--keep-last 1 --keep-monthly 0", "--keep-all --wait", true),
        ("--keep-last 1", "--wait", false),
    ] {
        let _ = project.backup(&format!("enable {rules}")).succeeded();
        let _ = project.backup(&format!("run {options}")).succeeded();
        assert_eq!(project.warren_line("backup ls").succeeded().contains(&wanted), is_kept, "{rules}");
    }
}
