//! A release is compared with the last one that worked, and a rollback leads there.

use super::*;

const CONTINUE: &str = "deploy: {update_config: {failure_action: continue}}";

fn await_failures(visitors: &Requests, more: usize) {
    let wanted = visitors.failures() + more;
    until("requests fail", || (visitors.failures() >= wanted).then_some(()));
}

/// Waits until the first release answers again.
fn await_return(visitors: &Requests) {
    await_answers(visitors, 5);
    await_version(visitors, 1);
}

/// The job breaks so many of ten requests, to any release.
fn assert_is_compared_with_the_time_before_its_migration(name: &str, broken: u8) {
    const MIGRATION: &str = r#"depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    image: $IMAGE
    volumes: [data:/data]
    command: sh -c '[ $VERSION = 1 ] || { echo BROKEN >/data/broken; sleep 8; }'"#;
    let world = World::with_warren(name);
    let answer = "[ $((RANDOM % 10)) -lt $(cat /data/broken || echo 0) ] && status=500";
    let more = MIGRATION.replace("BROKEN", &broken.to_string());
    let mut shop = Shop::open(&world, &more, Release { answer, ..Release::new(1) });
    let clients = visitors(INGRESS);
    await_answers(&clients, 100);

    let error = shop.up(Release { answer, ..Release::new(2) }, "--wait").failed(1);
    assert!(error.contains("rolled back") && error.contains("before its stack changed"), "{error}");
}

#[test]
fn a_migration_that_breaks_the_old_release_does_not_excuse_the_new_one() {
    assert_is_compared_with_the_time_before_its_migration("good-migration", 10);
}

#[test]
fn a_migration_that_breaks_half_of_the_requests_does_not_either() {
    assert_is_compared_with_the_time_before_its_migration("good-half", 5);
}

#[test]
fn a_fix_that_fails_too_is_rolled_back_past_the_release_that_it_was_to_fix() {
    let world = World::with_warren("good-twice");
    let mut shop = Shop::open(&world, "", Release::new(1));
    await_answers(&visitors(INGRESS), 100);

    // Too few requests for a verdict.
    let _ = shop.up(Release::failing(2), "--wait").succeeded();
    (0..5).for_each(|_| assert_eq!(visit(INGRESS).body, "2"));
    let _ = shop.up(Release::failing(3), "--detach").succeeded();
    until("the fix answers", || (visit(INGRESS).body == "3").then_some(()));

    await_return(&visitors(INGRESS));
}

#[test]
fn rollbacks_by_hand_pass_over_releases_that_have_failed() {
    let world = World::with_warren("good-by-hand");
    let mut shop = Shop::open(&world, CONTINUE, Release::new(1));
    let clients = visitors(INGRESS);
    await_answers(&clients, 100);

    for rollback in ["service rollback shop/app --wait", "stack rollback shop --wait"] {
        for version in [2, 3] {
            let error = shop.up(Release::failing(version), "--wait").failed(1);
            assert!(!error.contains("succeeded"), "{error}");
        }
        let _ = world.warren_line(rollback).succeeded();
        await_return(&clients);
    }
}

/// Deploys a release whose answers take longer than the errors of the one before, and checks that it stays.
fn assert_a_slower_fix_stays(shop: &mut Shop<'_>, clients: &Requests) {
    await_failures(clients, 100);
    let _ = shop.up(Release { answer: "sleep 0.1", ..Release::new(3) }, "--detach").succeeded();
    await_version(clients, 3);
    until("its deployment is decided", || {
        let deployment = shop.deployment();
        (deployment["endedAt"].is_string() && deployment["probationUntil"].is_null()).then_some(())
    });
    let deployment = shop.deployment();
    assert!(deployment["message"] == "succeeded" && visit(INGRESS).body == "3", "{deployment}");
}

#[test]
fn a_failing_release_is_no_yardstick_for_its_fix() {
    let world = World::with_warren("good-fix");
    let mut shop = Shop::open(&world, CONTINUE, Release { answer: "sleep 0.1", ..Release::new(1) });
    let clients = visitors(INGRESS);
    await_answers(&clients, 60);
    let _ = shop.up(Release::failing(2), "--wait").failed(1);
    shop.rewrite("");
    assert_a_slower_fix_stays(&mut shop, &clients);
}

#[test]
fn nor_is_a_first_release_that_has_never_worked() {
    let world = World::with_warren("good-first");
    let mut shop = Shop::open(&world, "", Release::failing(1));
    let clients = visitors(INGRESS);
    await_failures(&clients, 30);

    let error = shop.up(Release::failing(2), "--wait").failed(1);
    assert!(!error.contains("succeeded") && visit(INGRESS).body == "2", "there is nothing to return to: {error}");
    assert_a_slower_fix_stays(&mut shop, &clients);
}

#[test]
fn a_fault_long_after_a_good_start_undoes_nothing() {
    let world = World::with_warren("good-late");
    let answer = "[ -e /data/broken ] && status=500";
    let mut shop = Shop::open(&world, "", Release { answer, ..Release::new(1) });
    await_answers(&visitors(INGRESS), 100);
    let _ = shop.up(Release { answer, ..Release::new(2) }, "--wait").succeeded();
    let address = Target::Address(SocketAddr::from(([127, 0, 0, 1], INGRESS)));
    await_answers(&Requests::start(&address, false, 1, Duration::from_secs(2)), 20);

    std::fs::write(world.volume_directory("shop/data").join("broken"), "").expect("writable");
    let clients = visitors(INGRESS);
    until("it is a problem", || world.warren_line("problems").stdout.contains("shop/app").then_some(()));
    await_failures(&clients, 400);
    assert_eq!(shop.log(), ["start 1", "stop 1", "start 2"]);
}
