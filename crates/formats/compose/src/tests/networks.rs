use std::collections::BTreeSet;

use super::*;
use crate::names::{service_names, stack_name};

#[test]
fn a_renamed_service_is_reached_by_all_its_names() {
    let translation = accepted(&project(
        "services:
  My_DB: {image: db, container_name: shop.db, hostname: primary, networks: {default: {aliases: [sql]}}}
  web: {image: app, links: ['My_DB:store']}",
    ));
    assert_eq!(service(&translation, "my-db").aliases, ["my_db", "shop.db", "primary", "sql", "store"]);
    assert_eq!(service(&translation, "web").depends_on[0].name, "my-db");
    assert_eq!(translation.warnings, []);
}

#[test]
fn names_are_valid_and_never_collide() {
    let long = "x".repeat(70);
    let given = ["a-b", "a_b", "a.b", "A-B", "a-b-1", "_", "7", "localhost", &long, &long[1..]];
    let services = given.map(|name| format!("'{name}': {{image: app}}")).join(", ");
    let names = service_names(&project(&format!("services: {{{services}}}")));
    assert_eq!(BTreeSet::from_iter(names.values()).len(), given.len());
    assert!(names.values().all(|name| warren_spec::is_dns_label(name)), "{names:?}");
    assert_eq!(Vec::from_iter(given.into_iter().filter(|name| names[*name] == *name)), ["a-b"]);
    assert_eq!(stack_name("my_shop").as_str(), "my-shop");
    assert_ne!(stack_name("shop_"), stack_name("shop"));
}

#[test]
fn ports_keep_their_addresses() {
    let translation = accepted(&web(
        "expose: [1, 8-9], ports: ['127.0.0.1:81:1', '[::1]:81:1', '0.0.0.0:82:2', '[::]:82:2', '82-90:3', \
         '94-95:4-5/udp', 6]",
    ));
    let ports = service(&translation, "web").ports.iter();
    let ports: Vec<_> = ports.map(|it| format!("{}:{}:{}", it.host_ip, it.host_port, it.container_port)).collect();
    assert_eq!(ports, ["127.0.0.1:81:1", ":82:2", ":94:4", ":95:5", ":0:6", ":83:3", ":0:8", ":0:9"]);
}

#[test]
fn networks_isolate() {
    let translation = accepted(&project(
        "networks: {back: {internal: true}}
services:
  db: {image: db, networks: {back: {aliases: [twin]}}, ports: ['5432:5432']}
  proxy: {image: proxy, hostname: twin}
  web: {image: app, networks: [default, back]}",
    ));
    let [db, proxy, web] = ["db", "proxy", "web"].map(|name| service(&translation, name));
    assert_eq!([db, proxy, web].map(|it| it.networks.join(" ")), ["back", "default", "back default"]);
    assert_eq!([db, proxy, web].map(|it| it.internal), [true, false, false]);
    assert_eq!(db.ports[0].host_port, 0);
    assert_eq!(keys(&translation.warnings), ["services.db.ports[0]", "services.proxy.hostname"]);
}

#[test]
fn a_network_that_all_share_keeps_its_name() {
    let project = project("networks: {app: {}}\nservices: {web: {image: app, networks: [app]}}");
    assert_eq!(service(&accepted(&project), "web").networks, ["app"]);
    let facts = Facts { is_default_stack: true, ..Default::default() };
    assert_eq!(service(&accepted_with(&project, &facts), "web").networks.len(), 0);
}
