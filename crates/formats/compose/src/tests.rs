//! Translations of whole projects, by topic.

mod ingresses;
mod manifest_fields;
mod networks;
mod services;
mod storage;

use std::path::Path;

use warren_compose_file::Project;
use warren_proto::v1::{self, object::Spec};

use crate::{Diagnostic, Facts, Translation, translate};

fn project(text: &str) -> Project {
    warren_compose_file::load_text(text, Path::new("/srv/shop")).unwrap()
}

/// Returns a project whose only service has an image and these keys.
fn web(keys: &str) -> Project {
    project(&format!("services: {{web: {{image: app, {keys}}}}}"))
}

#[track_caller]
fn accepted_with(project: &Project, facts: &Facts) -> Translation {
    let translation = translate(project, facts);
    assert_eq!(translation.refusals, []);
    translation
}

#[track_caller]
fn accepted(project: &Project) -> Translation {
    accepted_with(project, &Facts::default())
}

/// Returns the keys of diagnostics, without `services.web.`.
fn keys(diagnostics: &[Diagnostic]) -> Vec<&str> {
    diagnostics.iter().map(|it| it.origin.key.trim_start_matches("services.web.")).collect()
}

fn specs(translation: &Translation) -> impl Iterator<Item = &Spec> {
    translation.objects.iter().filter_map(|object| object.spec.as_ref())
}

fn service<'a>(translation: &'a Translation, name: &str) -> &'a v1::ServiceSpec {
    let mut services = specs(translation).filter_map(|it| if let Spec::Service(it) = it { Some(it) } else { None });
    services.find(|service| service.name == name).expect(name)
}

fn container<'a>(translation: &'a Translation, name: &str) -> &'a v1::ContainerSpec {
    service(translation, name).container.as_ref().unwrap()
}

#[test]
fn all_refusals_are_reported_with_their_lines() {
    let text = "services:
  web:
    image: app
    use_api_socket: true
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
    x-warren:
      hots: shop.example.com
    x-other: 1
    logging: {driver: loki}
";
    let translation = translate(&project(text), &Facts::default());
    let origins: Vec<_> = translation.refusals.iter().map(|it| it.origin.to_string()).collect();
    let expected = [
        "compose.yaml:4: services.web.use_api_socket",
        "compose.yaml:6: services.web.volumes[0]",
        "compose.yaml:8: services.web.x-warren.hots",
    ];
    assert_eq!(origins, expected);
    assert_eq!(keys(&translation.warnings), ["logging"]);
    assert_eq!(translation.objects, []);
}

#[test]
fn what_cannot_work_or_would_be_widened_is_refused() {
    for (text, key) in [
        ("ports: ['192.0.2.7:80:80']", "ports[0].host_ip"),
        ("ports: ['80:80/sctp']", "ports[0].protocol"),
        ("ports: ['10000-12000:10000-12000']", "ports"),
        ("runtime: runsc", "runtime"),
        ("platform: wasi/wasm", "platform"),
        ("restart: sometimes", "restart"),
        ("network_mode: 'container:other'", "network_mode"),
        ("security_opt: ['seccomp:strict.json']", "security_opt[0]"),
        ("volumes: ['d:/data']", "volumes[0]"),
        ("tmpfs: ['/run:size=much']", "tmpfs[0]"),
        ("volumes: [{type: volume, target: /a, volume: {subpath: b}}]", "volumes[0].volume.subpath"),
        ("x-warren: shop.example.com", "x-warren"),
        ("x-warren: {host: '', port: 80}", "x-warren.host"),
        ("x-warren: {host: a.org}", "x-warren.host"),
        ("x-warren: {host: a.org}, expose: [81, 82]", "x-warren.host"),
        ("x-warren: {host: a.org}, ports: ['80:80']", "x-warren.host"),
        ("x-warren: {host: a.org, port: 70000}, expose: [80]", "x-warren.port"),
        ("x-warren: {host: a.org, port: 80, basic_auth_secret: ''}", "x-warren.basic_auth_secret"),
        ("x-warren: {host: a.org, port: 80, path: ''}", "x-warren.path"),
        ("x-warren: {image_volumes: never}", "x-warren.image_volumes"),
        ("x-warren: {volumes: [/data]}", "x-warren.volumes[0]"),
    ] {
        assert_eq!(keys(&translate(&web(text), &Facts::default()).refusals), [key], "{text}");
    }
}

#[test]
fn what_has_no_effect_is_warned_about() {
    for (text, key) in [
        ("ports: [80]", "ports[0]"),
        ("ports: ['80:80'], network_mode: host", "ports"),
        ("sysctls: {vm.swappiness: 1}", "sysctls.vm.swappiness"),
        ("healthcheck: {disable: true, retries: 2}", "healthcheck.retries"),
        ("x-warren: {port: 80}", "x-warren.port"),
        ("deploy: {x-warren: {host: a.org}}", "deploy.x-warren"),
        ("deploy: {placement: {constraints: ['node.role == manager']}}", "deploy.placement.constraints[0]"),
    ] {
        assert_eq!(keys(&accepted(&web(text)).warnings), [key], "{text}");
    }
}

#[test]
fn fields_of_objects_lead_back_to_their_keys() {
    let translation =
        accepted(&web("ports: ['81-82:1', '81:2'], tmpfs: /run, volumes: ['/a:/a:ro'], ulimits: {no: 1}"));
    for (field, key) in [
        ("ports[0].host_port", "services.web.ports[1]"),
        ("container.mounts[1].target", "services.web.tmpfs[0]"),
        ("container.ulimits[\"no\"]", "services.web.ulimits"),
        ("name", "services.web"),
    ] {
        assert_eq!(translation.locate(&format!("objects[0].spec.{field}")).unwrap().key, key);
    }
    assert_eq!(translation.locate("objects[1].spec.name"), None);
}
