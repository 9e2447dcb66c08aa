//! A real application: Gitea with SQLite, which takes seconds to listen.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use warren_tests::{find, run, tool};

use super::{preparation::with_registry, *};
use crate::stacks::application::Layer;

const COMPOSE: &str = r#"
services:
  app:
    image: $REGISTRY/gitea:$VERSION
    ports: ["8080:80"]
    volumes: [data:/data]
    environment: {HOME: /data, USER: root, GITEA_WORK_DIR: /data}
    configs: [{source: settings, target: /app.ini}]
    command: sh -c 'cp -n /app.ini /data/app.ini; exec gitea --config /data/app.ini web'
configs:
  settings:
    content: |
      RUN_USER = root
      I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
      [server]
      HTTP_PORT = 80
      DISABLE_SSH = true
      OFFLINE_MODE = true
      [database]
      DB_TYPE = sqlite3
      SQLITE_TIMEOUT = 20000
      [security]
      INSTALL_LOCK = true
volumes: {data: }
"#;

/// Calls the API as the user `team`. With a body, that is a POST.
fn call(port: u16, token: &str, path: &str, body: Option<Value>) -> Value {
    let (url, login) = (format!("127.0.0.1:{port}/api/v1/{path}"), format!("Authorization: token {token}"));
    let body = body.map(|body| body.to_string());
    let mut arguments = vec!["--silent", "--show-error", "--fail-with-body", "--max-time", "90", "-H", &login, &url];
    arguments.extend(body.iter().flat_map(|body| ["--json", body]));
    serde_json::from_str(&run("curl", &arguments).succeeded()).expect("JSON")
}

#[test]
fn gitea_is_updated_under_writes_and_loses_none() {
    let (world, registry, _) = with_registry("one-gitea");
    for version in ["1.25.4", "1.25.5"] {
        let mut layer = Layer::new();
        layer.program(&tool(&format!("gitea-{version}/gitea")), "/bin/gitea");
        layer.program(&find("git"), "/bin/git");
        let _ = registry.push_with(&world.path("demo.tar"), "gitea", version, &[layer.finished()], |_| {});
    }
    let mut shop = Shop { project: Project::new(&world, COMPOSE), world: &world };
    let mut deploy = |version: &str| {
        shop.project.environment = vec![("REGISTRY", registry.host.clone()), ("VERSION", version.to_owned())];
        let _ = shop.project.compose("up --wait").succeeded();
    };
    deploy("1.25.4");
    let _ = world.warren_line("ingress create site --stack shop --host 127.0.0.1 --service app --port 80").succeeded();
    let admin = "container exec shop/app -- gitea --config /data/app.ini admin user";
    let user = "--username team --random-password --email team@example.org --must-change-password=false";
    let _ = world.warren_line(&format!("{admin} create {user}")).succeeded();
    let token =
        world.warren_line(&format!("{admin} generate-access-token --username team --scopes all --raw")).succeeded();
    let token = token.lines().last().expect("a token");
    call(PUBLISHED, token, "user/repos", Some(json!({"name": "shop"})));

    let is_done = AtomicBool::new(false);
    let write = |port: u16| {
        let mut acknowledged = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let name = format!("{port}-{}", acknowledged.len());
            call(port, token, "repos/team/shop/labels", Some(json!({"name": name, "color": "#000000"})));
            acknowledged.push(name);
            thread::sleep(Duration::from_millis(100));
        }
        acknowledged
    };
    let acknowledged = thread::scope(|scope| {
        let writers = [INGRESS, PUBLISHED].map(|port| scope.spawn(move || write(port)));
        let deployed = scope.spawn(move || deploy("1.25.5")).join();
        is_done.store(true, Ordering::Relaxed);
        deployed.expect("it is deployed");
        BTreeSet::from_iter(writers.into_iter().flat_map(|writer| writer.join().expect("no request has failed")))
    });

    assert_eq!(call(INGRESS, token, "version", None)["version"], "1.25.5");
    let pages = (1..).map(|page| call(INGRESS, token, &format!("repos/team/shop/labels?limit=50&page={page}"), None));
    let labels = pages.map_while(|page| page.as_array().filter(|labels| !labels.is_empty()).cloned()).flatten();
    let stored = BTreeSet::from_iter(labels.map(|label| label["name"].as_str().expect("a name").to_owned()));
    assert!(acknowledged.len() > 20 && stored == acknowledged, "{stored:?} {acknowledged:?}");
}
