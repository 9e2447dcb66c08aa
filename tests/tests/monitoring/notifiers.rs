//! Notifiers, with receivers of the test's own.

use warren_tests::{
    Cli as _, Webhook, World,
    cluster::{self, Manager, leader},
    image_name, run, until,
};

fn wait_for(webhook: &Webhook, path: &str, words: &str) -> warren_tests::Delivery {
    until(&format!("{path} gets {words}"), || {
        webhook.received(path).into_iter().find(|request| request.body.contains(words))
    })
}

#[test]
fn each_type_is_told_of_failures_and_no_url_is_shown() {
    let world = World::with_warren("notifiers");
    let webhook = Webhook::start("127.0.0.1");
    let url = webhook.url.replace("//", "//user:sesame@");
    for kind in ["webhook", "slack", "ntfy", "heartbeat"] {
        let _ = world.warren_line(&format!("notifier create {kind} --type {kind} --url {url}/{kind}")).succeeded();
    }
    let _ = world.warren_line(&format!("notifier create blog --stack blog --url {url}/blog")).succeeded();

    let _ = world.warren(&["job", "run", "--name", "nightly", image_name(), "--", "<!channel>"]).failed(125);
    assert!(wait_for(&webhook, "/slack", "job nightly has failed").body.contains("&lt;!channel&gt;"));
    assert!(wait_for(&webhook, "/ntfy", "WARNING: job nightly has failed").head.contains("authorization: basic "));
    assert!(wait_for(&webhook, "/heartbeat", "").head.starts_with("get "));

    world.create(
        "web",
        1,
        &["--publish", "target=80", "--on-failure", "rollback"],
        "[ -z \"$CRASH\" ] && exec httpd -f -p 80",
    );
    let _ = world.warren_line("service update web --env CRASH=1").succeeded();
    wait_for(&webhook, "/webhook", "deployment.rolled_back");
    assert!(webhook.received("/blog").is_empty());

    webhook.set_status(404);
    let mut shown = world.warren_line("notifier test blog").failed(1);
    assert!(shown.contains("127.0.0.1: HTTP status 404"), "{shown}");
    shown.extend(["notifier ls --format json", "events", "problems"].map(|line| world.warren_line(line).succeeded()));
    shown += &world.manager.as_ref().expect("it runs").log();
    assert!(shown.contains("notifier blog did not get its last message") && !shown.contains("sesame"), "{shown}");
    assert_eq!(run("grep", &["-r", "sesame", &world.path("manager").display().to_string()]).code, 1);
}

#[test]
fn what_a_receiver_has_missed_is_delivered_by_the_next_leader() {
    let world = World::empty("handover");
    let mut managers: Vec<_> = (0..3).map(|at| Manager::new(&world, &format!("m{at}"))).collect();
    let _ = cluster::found(&mut managers);
    let webhook = Webhook::start("127.0.0.1");
    webhook.set_status(503);
    let _ =
        managers[0].warren_line(&format!("notifier create team --stack shop --url {}/hook", webhook.url)).succeeded();
    for line in
        ["service create web --image web --replicas 0", "ingress create site --service web --port 80", "service rm web"]
    {
        let _ = managers[0].warren_line(&format!("{line} --stack shop")).succeeded();
    }
    until("it waits", || managers[0].warren_line("notifier ls").stdout.contains("1 pending").then_some(()));

    // The next leader never sees the problem.
    let _ = managers[0].warren_line("ingress rm shop/site").succeeded();
    let led = leader(&managers);
    managers[led].kill();
    webhook.set_status(200);
    wait_for(&webhook, "/hook", "problem.ended");
    let mut told: Vec<_> = webhook
        .notifications("/hook")
        .into_iter()
        .map(|(_, news)| format!("{} {}", news["event"], news["name"]))
        .collect();
    // Another election may repeat a message.
    told.dedup();
    assert_eq!(told, [r#""problem.began" "site""#, r#""problem.ended" "site""#]);
}
