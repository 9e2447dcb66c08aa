//! Releases of sites with so few requests that their deployments end without evidence.

use std::time::Instant;

use warren_tests::until_within;

use super::*;

const ROLLBACK: &str = "  updateConfig: {onFailure: rollback}\n";
const BREAKS_LATE: &str = ", FAIL_PERCENT: \"100\", FAIL_AFTER_MS: \"4000\"";

fn visit(server: &Server, pause: Duration) -> Requests {
    Requests::start(&Target::Address(SocketAddr::from(([127, 0, 0, 1], server.port))), false, 1, pause)
}

#[test]
fn a_release_that_breaks_after_its_watch_is_rolled_back_without_holding_up_the_command() {
    let world = World::with_warren("probation");
    let good = Server { delay_ms: 0, more: ROLLBACK, ..Server::new(1) };
    let _ = world.apply(&good.manifest(), &WAIT).succeeded();
    let visitor = visit(&good, Duration::from_millis(500));
    until("the old version has a past", || (visitor.answered() >= 20).then_some(()));

    let env = ", FAIL_PERCENT: \"100\", FAIL_AFTER_MS: \"15000\"";
    let update = world.apply(&Server { version: 2, env, ..good.clone() }.manifest(), &WAIT);
    assert!(update.code == 0 && update.stderr.contains("and rolled back if it is worse"), "{update:?}");
    let ended = deployment_when(&world, "api", 2, |it| it["phase"] == ROLLED_BACK);
    assert!(matches(r"^rolled back: \d+ % of \d+ requests failed, before 0 %$", &ended["message"]), "{ended}");
    deployment_when(&world, "api", 3, has_ended);
    let (answered, failed) = (visitor.answered(), visitor.failures());
    until("the site answers again", || (visitor.answered() > answered + 3).then_some(()));
    assert!(visitor.failures() <= failed + 1);
}

#[test]
fn a_sleeper_is_compared_with_the_requests_before_its_sleep() {
    let world = World::with_warren("probation-sleeper");
    let more = "  updateConfig: {onFailure: rollback}\n  autoscale: {idleAfter: 5s}\n";
    let good = Server { delay_ms: 0, more, ..Server::new(1) };
    let _ = world.apply(&good.manifest(), &WAIT).succeeded();
    let visitor = visit(&good, Duration::from_millis(100));
    until("it has a past", || (visitor.answered() >= 100).then_some(()));
    drop(visitor);
    crate::scaling::wait_asleep(&world, "api");

    let _ = world.apply(&Server { env: ", FAIL_PERCENT: \"100\"", ..good.clone() }.manifest(), &WAIT).succeeded();
    let _visitor = visit(&good, Duration::from_millis(200));
    deployment_when(&world, "api", 2, |it| it["phase"] == ROLLED_BACK);
}

#[test]
fn an_equal_release_stays_when_a_service_that_it_needs_goes_away() {
    keep_an_equal_release("probation-outage", "service scale db 0 --wait");
}

#[test]
fn an_equal_release_stays_when_a_service_that_it_needs_hangs() {
    keep_an_equal_release("probation-hang", "container exec db-1 -- killall -STOP httpd");
}

fn keep_an_equal_release(name: &str, outage: &str) {
    let world = World::with_warren(name);
    world.create("db", 1, &["--init"], crate::scaling::HTTPD);
    let site = r#"mkdir /tmp/cgi-bin; cd /tmp
        printf '#!/bin/sh\ntimeout 1 wget -q -O /dev/null http://db/ || s=500; printf "Status: ${s:-200} So\r\n\r\n"' >cgi-bin/ask
        chmod +x cgi-bin/ask; exec httpd -f -p 80"#;
    world.create("site", 1, &["--init", "--on-failure", "rollback"], site);
    let visits = "while :; do wget -q -O - http://site/cgi-bin/ask; sleep 0.5; done >/dev/null 2>&1";
    world.create("visitor", 1, &["--init"], visits);
    let served = || world.agent_metrics().sum("warren_container_requests_total", &["service=\"site\""]);
    until("the old version has a past", || (served() >= 30.0).then_some(()));

    let _ = world.warren_line("service update site --env VERSION=2 --wait").succeeded();
    let before = served();
    until("the new version has worked", || (served() >= before + 16.0).then_some(()));
    let _ = world.warren_line(outage).succeeded();
    let ended = deployment_when(&world, "site", 2, |it| it["probationUntil"].is_null());
    assert!(ended["phase"] != ROLLED_BACK && matches("no longer be compared", &ended["verdict"]["message"]), "{ended}");
}

#[test]
fn a_failed_update_returns_when_the_old_version_serves_again() {
    let world = World::with_warren("rollback-wait");
    let more = "  updateConfig: {onFailure: rollback, order: stop-first}\n  restartPolicy: never\n";
    let good = Server { delay_ms: 4000, more, ..Server::new(1) };
    let _ = world.apply(&good.manifest(), &WAIT).succeeded();

    let update = world.apply(&Server { env: ", PORT: none", ..good.clone() }.manifest(), &WAIT);
    assert!(update.code == 1 && update.stderr.contains("rolled back"), "{update:?}");
    assert_eq!(good.inspect(&world)["status"]["ready"], 1, "{update:?}");
}

/// Updates 70 sites at once, each with its own visitor. Of the requests of any good version, 2 % fail.
fn judge_20_broken_and_50_equal_releases(name: &str, pause: Duration) {
    let world = World::with_warren(name);
    let env = ", FAIL_PERCENT: \"2\", JITTER_MS: \"30\"";
    let site =
        |number| Server { name: format!("site{number}").leak(), delay_ms: 0, env, more: ROLLBACK, ..Server::new(1) };
    let sites = Vec::from_iter((0..70).map(site));
    let apply = |sites: &[Server], options| {
        let _ = world.apply(&Vec::from_iter(sites.iter().map(Server::manifest)).join("---\n"), options).succeeded();
    };
    apply(&sites, &WAIT[..]);
    let visitors = Vec::from_iter(sites.iter().map(|site| visit(site, pause)));
    until("the old versions have a past", || visitors.iter().all(|it| it.answered() >= 25).then_some(()));

    let is_broken = |number: usize| number < 20;
    let release = |(number, site): (usize, &Server)| Server {
        version: 2,
        env: if is_broken(number) { BREAKS_LATE } else { env },
        ..site.clone()
    };
    let began = Instant::now();
    apply(&Vec::from_iter(sites.iter().enumerate().map(release)), &[]);
    let mut decided = vec![None; sites.len()];
    until_within(Duration::from_secs(900), "all are decided", || {
        thread::sleep(Duration::from_secs(1));
        let listed: Vec<Value> =
            serde_json::from_str(&world.warren_line("service ls --format json").succeeded()).ok()?;
        for service in listed {
            let number = sites.iter().position(|site| service["spec"]["name"] == site.name)?;
            let latest = &service["deployment"];
            let is_undone = latest["toRevision"] == "3";
            if is_undone || (has_ended(latest) && latest["probationUntil"].is_null()) {
                decided[number].get_or_insert((is_undone, began.elapsed().as_secs()));
            }
        }
        decided.iter().all(Option::is_some).then_some(())
    });

    let decided = Vec::from_iter(decided.into_iter().flatten());
    for (what, group) in [("broken", &decided[..20]), ("equal", &decided[20..])] {
        let mut seconds = Vec::from_iter(group.iter().map(|(_, seconds)| seconds));
        seconds.sort();
        eprintln!(
            "{what}: decided after {} s in the median, {} s at most",
            seconds[seconds.len() / 2],
            seconds[seconds.len() - 1]
        );
    }
    assert!(decided.iter().enumerate().all(|(number, (is_undone, _))| *is_undone == is_broken(number)), "{decided:?}");
}

#[test]
fn at_two_requests_a_second_only_the_broken_releases_are_rolled_back() {
    judge_20_broken_and_50_equal_releases("probation-2", Duration::from_millis(500));
}

#[test]
fn at_a_request_in_two_seconds_only_the_broken_releases_are_rolled_back() {
    judge_20_broken_and_50_equal_releases("probation-half", Duration::from_secs(2));
}
