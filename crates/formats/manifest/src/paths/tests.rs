use super::*;
use crate::read;

fn document(kind: &str, spec: &str) -> (Object, Source) {
    let text = format!("apiVersion: v1\nkind: {kind}\nmetadata: {{name: a}}\nspec: {{{spec}}}");
    let source = Source { file: "m".into(), lines_before: 0, text };
    (read(&source).object.expect(spec), source)
}

fn violation(field: &str, cause: Cause) -> Violation {
    Violation { field: field.to_owned(), why: "why".to_owned(), cause }
}

#[test]
fn paths_of_the_api_become_those_of_the_document() {
    let service = document("Service", "ports: [1-3:1-3, 80], volumes: ['a:/a'], tmpfs: [/b]");
    let [ingress, volume, certificate] = ["Ingress", "Volume", "Certificate"].map(|kind| document(kind, ""));
    for ((object, source), field, path) in [
        (&service, "", ""),
        (&service, "spec.labels[\"a_b\"]", "metadata.labels.a_b"),
        (&service, "spec.container.env[\"LOG_level\"]", "spec.env.LOG_level"),
        (&service, "spec.container.capabilities_add[1]", "spec.capAdd[1]"),
        (&service, "spec.container.health_check.http.port", "spec.healthCheck.endpoint"),
        (&service, "spec.container.mounts[1].size_bytes", "spec.tmpfs[0].size"),
        (&service, "spec.container.secrets[2].user", "spec.secrets[2].uid"),
        (&service, "spec.resources.limits.cpu_millis", "spec.resources.limits.cpus"),
        (&service, "spec.ports[2].host_ip", "spec.ports[0].hostIP"),
        (&service, "spec.ports[3].host_port", "spec.ports[1].hostPort"),
        (&ingress, "spec.rules[0].paths[1].backend.port", "spec.rules[0].paths[1].servicePort"),
        (&ingress, "spec.rules[0].paths[1].backends[2].service_name", "spec.rules[0].paths[1].backends[2].service"),
        (&ingress, "spec.response_timeout", "spec.timeouts.backendRequest"),
        (&volume, "name", "metadata.name"),
        (&volume, "driver_options", "spec.driverOpts"),
        (&certificate, "spec.private_key", "spec.privateKey"),
    ] {
        assert_eq!(refused(&violation(field, Cause::Unspecified), object, source).path, path);
    }
}

#[test]
fn a_reference_is_traced_to_its_line_and_its_object() {
    let (service, source) = document("Service", "configs: [a,\n  b], volumes: ['c:/c'], registrySecret: d");
    let invalid = refused(&violation("spec.container.configs[1].source", Cause::UnknownReference), &service, &source);
    assert_eq!(invalid.shown(&source, ""), "m:5: spec.configs[1]: why");
    let (ingress, _) = document("Ingress", "rules: [{paths: [{service: e}]}], tls: {secretName: f}");
    for (object, field, name) in [
        (&service, "spec.container.configs[1].source", Some("config b")),
        (&service, "spec.container.configs[2].source", None),
        (&service, "spec.container.mounts[0].source", Some("volume c")),
        (&service, "spec.container.mounts[0].target", None),
        (&service, "spec.container.registry_secret", Some("secret d")),
        (&ingress, "spec.rules[0].paths[0].backend.service_name", Some("service e")),
        (&ingress, "spec.tls.secret_name", Some("secret f")),
    ] {
        assert_eq!(referent(field, object).map(|it| it.to_string()).as_deref(), name, "{field}");
    }
}

#[test]
fn a_removed_mount_is_shown_in_the_list_that_had_it() {
    let changes = |old: &str, new: &str| {
        let objects = [old, new].map(|spec| document("Service", spec).0);
        let [Object::Service(old), Object::Service(new)] = &objects else { panic!("not services") };
        let changes = changes_in_manifest(&warren_proto::fields::changes(old, new), &objects[1]);
        changes.iter().map(|it| format!("{} {}>{}", it.field, it.before(), it.after())).collect::<Vec<_>>()
    };
    let both = "volumes: ['a:/a'], tmpfs: [/b]";
    assert_eq!(changes(both, "volumes: ['a:/a']"), ["spec.tmpfs[0].target /b>"]);
    assert_eq!(changes(both, "tmpfs: [/b]"), ["spec.volumes[0].source a>", "spec.volumes[0].target /a>"]);
    assert_eq!(
        changes("tmpfs: [/b]", "volumes: ['a:/a']"),
        ["spec.volumes[0].source >a", "spec.tmpfs[0].target /b>", "spec.volumes[0].target >/a"]
    );
}

#[test]
fn a_mount_that_becomes_a_tmpfs_or_a_volume_says_so() {
    let [volume, tmpfs] = ["volumes: ['a:/a']", "tmpfs: [/a]"].map(|spec| document("Service", spec).0);
    let changes = |old, new| {
        let changes = changes_in_manifest(&named_changes(old, new), new);
        Vec::from_iter(changes.iter().map(|it| format!("{} {}>{}", it.field, it.before(), it.after())))
    };
    assert_eq!(
        changes(&volume, &tmpfs),
        ["spec.volumes[0].type volume>", "spec.tmpfs[0].type >tmpfs", "spec.volumes[0].source a>"]
    );
    assert_eq!(
        changes(&tmpfs, &volume),
        ["spec.tmpfs[0].type tmpfs>", "spec.volumes[0].type >volume", "spec.volumes[0].source >a"]
    );
}

fn shown_names(old: &Object, new: &Object) -> Vec<String> {
    named_changes(old, new).into_iter().filter(|change| !change.redundant).map(|change| change.display_name).collect()
}

#[test]
fn a_digest_is_shown_only_if_the_image_has_the_same_name() {
    let service = |image: &str, digest: &str| {
        let container =
            v1::ContainerSpec { image: image.to_owned(), image_digest: digest.to_owned(), ..Default::default() };
        Object::Service(v1::ServiceSpec { container: Some(container), ..Default::default() })
    };
    assert_eq!(shown_names(&service("web:1", "a"), &service("web:2", "b")), ["spec.image"]);
    assert_eq!(shown_names(&service("web:1", "a"), &service("web:1", "b")), ["spec.image (digest)"]);
}

#[test]
fn each_change_has_a_name_of_its_own() {
    let names = |old: &str, new: &str| shown_names(&document("Service", old).0, &document("Service", new).0);
    let files = |digest: &str| format!("volumes: ['a:/a', {{source: ./site, target: /b, digest: {digest}}}]");
    assert_eq!(names(&files("old"), &files("new")), ["spec.volumes[1].digest (./site)"]);
    assert_eq!(names("volumes: ['a:/a'], tmpfs: [/b]", "volumes: ['a:/a']"), ["spec.tmpfs[0].target"]);
    assert_eq!(
        names("healthCheck: 'http://:80/a'", "healthCheck: 'http://:81/b'"),
        ["spec.healthCheck.endpoint (http port)", "spec.healthCheck.endpoint (http path)"]
    );
    assert_eq!(
        names("healthCheck: {type: exec, command: [a, b]}", "healthCheck: {type: exec, command: [c, d]}"),
        ["spec.healthCheck.command[0]", "spec.healthCheck.command[1]"]
    );
}
