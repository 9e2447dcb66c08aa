use super::*;

fn ingresses(translation: &Translation) -> Vec<&v1::IngressSpec> {
    specs(translation).filter_map(|it| if let Spec::Ingress(it) = it { Some(it) } else { None }).collect()
}

fn routes(translation: &Translation) -> Vec<String> {
    let mut routes = Vec::new();
    for ingress in ingresses(translation) {
        let scheme = if ingress.tls.is_some() { "https" } else { "http" };
        for (rule, path) in ingress.rules.iter().flat_map(|rule| rule.paths.iter().map(move |path| (rule, path))) {
            let backend = path.backend.as_ref().unwrap();
            routes.push(format!("{scheme}://{}{} {}:{}", rule.host, path.path, backend.service_name, backend.port));
        }
    }
    routes
}

fn labelled(labels: &[&str]) -> Translation {
    let labels: Vec<_> = labels.iter().map(|label| format!("traefik.{label}")).collect();
    accepted(&web(&format!("expose: [3000], deploy: {{labels: {labels:?}}}")))
}

#[test]
fn a_host_gets_a_certificate_and_keeps_the_images_port_while_the_registry_is_down() {
    let project = web("x-warren: {host: Shop.example.com}");
    let images = [("app".into(), v1::InspectImageResponse { tcp_ports: vec![3000], ..Default::default() })].into();
    let translation = accepted_with(&project, &Facts { images, ..Default::default() });
    assert_eq!(routes(&translation), ["https://shop.example.com/ web:3000"]);
    assert!(ingresses(&translation)[0].tls.as_ref().unwrap().auto_issue);
    assert_eq!(service(&translation, "web").ports[0].container_port, 3000);

    let facts = Facts { deployed: translation.objects, ..Default::default() };
    assert_eq!(accepted_with(&project, &facts).objects, facts.deployed);
}

#[test]
fn a_port_that_bypasses_the_guard_of_an_ingress_needs_an_address() {
    for guard in ["basic_auth_secret: users", "allowed_clients: [10.0.0.0/8]", "ingress: {denied_clients: ['::/0']}"] {
        let with = |port: &str| web(&format!("x-warren: {{host: a.org, port: 81, {guard}}}, ports: ['{port}']"));
        assert_eq!(keys(&translate(&with("8080:81"), &Facts::default()).refusals), ["ports[0]"], "{guard}");
        for port in ["127.0.0.1:8080:81", "0.0.0.0:8080:81", "8080:81/udp", "2222:22", "81', '127.0.0.1:8080:81"] {
            accepted(&with(port));
        }
    }
    accepted(&web("x-warren: {host: a.org}, ports: ['8080:81']"));

    let guest = "network_mode: 'service:vpn', x-warren: {host: a.org, port: 81, basic_auth_secret: users}";
    let text = format!("services: {{vpn: {{image: vpn, ports: ['8080:81']}}, web: {{image: app, {guest}}}}}");
    assert_eq!(keys(&translate(&project(&text), &Facts::default()).refusals), ["services.vpn.ports[0]"]);
}

#[test]
fn no_certificate_is_requested_for_a_private_host() {
    let translation = accepted(&web("x-warren: {hosts: [a.org, a.localhost], port: '81', path: /a}"));
    assert_eq!(routes(&translation), ["https://a.org/a web:81", "http://a.localhost/a web:81"]);
    assert_eq!(keys(&translation.warnings), ["x-warren.hosts[1]"]);

    let translation = accepted(&web("x-warren: {host: a.lan, port: 81, certificate: own}"));
    assert_eq!(
        ingresses(&translation)[0].tls,
        Some(v1::IngressTls { secret_name: "own".into(), ..Default::default() })
    );
}

#[test]
fn a_service_in_the_network_of_another_is_reached_through_that_one() {
    let translation = accepted(&project(
        "services:
  vpn: {image: vpn}
  web: {image: app, network_mode: 'service:vpn', x-warren: {host: a.org, port: 81}}",
    ));
    assert_eq!(container(&translation, "web").network_of, "vpn");
    assert_eq!(routes(&translation), ["https://a.org/ vpn:81"]);
}

#[test]
fn plain_routers_become_an_ingress() {
    let translation = labelled(&[
        "enable=true",
        "http.routers.plain.rule=Host(`a.org`)",
        "http.routers.plain.middlewares=upgrade@docker",
        "http.middlewares.upgrade.redirectScheme.scheme=https",
        "http.routers.secure.rule=Host(`a.org`, `b.org`) || (Host(`c.org`) && PathPrefix(`/Api`))",
        "http.routers.secure.entryPoints=websecure",
        "http.routers.secure.tls.certresolver=acme",
        "http.services.app.loadBalancer.server.port=81",
    ]);
    assert_eq!(routes(&translation), ["https://a.org/ web:81", "https://b.org/ web:81", "https://c.org/Api web:81"]);
    assert_eq!(translation.warnings, []);
}

#[test]
fn a_guarded_router_never_becomes_an_open_ingress() {
    const OPEN: &str = "http.routers.open.rule=Host(`a.org`)";
    const ADMIN: &str = "http.routers.admin.rule=Host(`a.org`) && PathPrefix(`/admin`)";
    assert_eq!(routes(&labelled(&[OPEN, ADMIN])).len(), 2);
    assert_eq!(routes(&labelled(&[OPEN, "enable=false"])).len(), 0);
    for guard in [
        &[ADMIN, "http.routers.admin.middlewares=login", "http.middlewares.login.basicauth.users=a:b"][..],
        &["http.routers.open.middlewares=office@file"],
        &["http.routers.open.entrypoints=vpn"],
        &["http.routers.open.tls.options=mutual"],
        &["http.routers.open.service=api@internal"],
        &["http.routers.b.rule=Host(`b.org`) && ClientIP(`10.0.0.0/8`)"],
        &["http.routers.b.rule=Host(`b.org`) && !Path(`/admin`)"],
        &["http.routers.b.rule=(Host(`b.org`) || Host(`c.org`)) && Path(`/public`)"],
        &["http.routers.b.rule=Host(``)"],
    ] {
        let translation = labelled(&[&[OPEN], guard].concat());
        assert_eq!((routes(&translation).len(), translation.warnings.len()), (0, 1), "{guard:?}");
    }
}

#[test]
fn a_middlewares_passwords_are_no_labels_of_the_service() {
    let translation = labelled(&["http.routers.a.middlewares=login", "HTTP.middlewares.login.basicauth.users=a:hash"]);
    let labels = format!("{:?}", Vec::from_iter(specs(&translation)));
    assert!(labels.contains("routers.a") && !labels.contains("a:hash"), "{labels}");
}

#[test]
fn a_path_that_another_service_guards_is_not_opened() {
    let translation = accepted(&project(
        "services:
  admin:
    image: app
    labels:
      traefik.http.routers.admin.rule: Host(`a.org`) && PathPrefix(`/admin`)
      traefik.http.routers.admin.middlewares: login@file
  blog: {image: app, expose: [81], labels: ['traefik.http.routers.blog.rule=Host(`blog.a.org`)']}
  web: {image: app, expose: [81], labels: ['traefik.http.routers.web.rule=Host(`a.org`)']}",
    ));
    assert_eq!(routes(&translation), ["https://blog.a.org/ blog:81"]);
}

#[test]
fn a_host_is_not_opened_if_another_router_for_it_is_lost() {
    let facts = Facts { images: [("app".into(), v1::InspectImageResponse::default())].into(), ..Default::default() };
    for (rule, keys, count) in [
        ("Host(`a.org`) && Path(`/admin`)", "expose: [81]", 2),
        ("Host(`a.org`) && Path(`/admin`)", "expose: [81], network_mode: host", 0),
        ("Host(`a.org`) && Path(`/admin`)", "", 0),
        ("PathPrefix(`/admin`)", "expose: [81]", 0),
        ("Host(`b.org`) || HostRegexp(`.+`)", "expose: [81]", 0),
    ] {
        let project = project(&format!(
            "services:
  admin: {{image: app, labels: ['traefik.http.routers.admin.rule={rule}'], {keys}}}
  web: {{image: app, expose: [81], labels: ['traefik.http.routers.web.rule=Host(`a.org`)']}}"
        ));
        assert_eq!(routes(&accepted_with(&project, &facts)).len(), count, "{rule} {keys}");
    }
}

#[test]
fn a_router_that_is_not_explicitly_enabled_is_warned_about() {
    let warnings = labelled(&["http.routers.web.rule=Host(`a.org`)"]).warnings;
    assert!(matches!(&warnings[..], [warning] if warning.message.contains("traefik.enable")));
}
