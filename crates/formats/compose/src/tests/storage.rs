use v1::MountType::{self, Bind, Files, Volume};

use super::*;
use crate::{Source, needs};

// Spelled out, because deployed stacks depend on them.
const DIRECTORY: &str = "data-c2bbd0a0";
const ANONYMOUS: &str = "web-data-1897052f";

fn mounts(translation: &Translation) -> Vec<(MountType, &str)> {
    container(translation, "web").mounts.iter().map(|mount| (mount.r#type(), mount.source.as_str())).collect()
}

fn filled() -> Source {
    Source::Directory { digest: "sha256:1".into() }
}

fn data(source: Source, deployed: &[v1::Object]) -> Facts {
    Facts { sources: [("/srv/shop/data".into(), source)].into(), deployed: deployed.into(), ..Default::default() }
}

fn image_with_volume() -> Facts {
    let image = v1::InspectImageResponse { volumes: vec!["/data/".into()], ..Default::default() };
    Facts { images: [("app".into(), image)].into(), ..Default::default() }
}

#[test]
fn paths_of_the_project_travel_and_others_are_the_nodes() {
    let project = web("volumes: ['.:/app', '../files:/b:ro', '/srv/shop/c:/c:ro', '/srv/shop2/:/app/cache:ro']");
    let sources = needs(&project).sources;
    assert_eq!(sources[Path::new("/srv/shop")], [Path::new("cache")]);
    let facts = Facts { sources: sources.into_keys().map(|path| (path, filled())).collect(), ..Default::default() };
    let translation = accepted_with(&project, &facts);
    assert_eq!(mounts(&translation), [(Files, "."), (Files, "../files"), (Files, "./c"), (Bind, "/srv/shop2")]);
    assert!(container(&translation, "web").mounts[3].create_source);
    assert_eq!(Vec::from_iter(&translation.blobs), ["sha256:1"]);
    assert!(matches!(&translation.notes[..], [note] if note.text.contains("stays on its node")));
}

#[test]
fn a_directory_that_is_deployed_as_a_volume_stays_one() {
    let project = web("volumes: ['./data:/data']");
    let first = accepted_with(&project, &data(Source::Absent, &[]));
    assert_eq!(mounts(&first), [(Volume, DIRECTORY)]);
    assert_eq!(first.notes[0].text, "stands for ./data, which does not exist");
    for source in [filled(), Source::Unusable("permission denied".into())] {
        let later = accepted_with(&project, &data(source, &first.objects));
        assert_eq!(later.objects, first.objects);
        assert_eq!(keys(&later.warnings), ["volumes[0]"]);
    }

    let forced = web("volumes: ['./data:/data'], x-warren: {files: [/data]}");
    assert_eq!(mounts(&accepted_with(&forced, &data(filled(), &first.objects))), [(Files, "./data")]);
    let forced = web("volumes: ['./data:/data'], x-warren: {volumes: [/data]}");
    assert_eq!(mounts(&accepted_with(&forced, &data(filled(), &[]))), [(Volume, DIRECTORY)]);
}

#[test]
fn the_images_volumes_stay_while_the_registry_is_down() {
    let first = accepted_with(&web(""), &image_with_volume());
    assert_eq!(mounts(&first), [(Volume, ANONYMOUS)]);
    let after_down = &first.objects[..1];
    for deployed in [&first.objects[..], after_down] {
        let image = v1::InspectImageResponse { unavailable: "timeout".into(), ..Default::default() };
        let facts = Facts { images: [("app".into(), image)].into(), deployed: deployed.into(), ..Default::default() };
        assert_eq!(accepted_with(&web(""), &facts).objects, first.objects);
    }
    assert_eq!(mounts(&accepted_with(&web("volumes: ['/a:/data:ro']"), &image_with_volume())), [(Bind, "/a")]);
}

#[test]
fn replicas_neither_share_an_anonymous_volume_nor_lose_it_silently() {
    let mut facts = image_with_volume();
    let several = accepted_with(&web("scale: 2"), &facts);
    assert_eq!((mounts(&several), keys(&several.warnings)), (vec![], vec!["image"]));

    facts.deployed = accepted_with(&web(""), &facts).objects;
    assert!(crate::deployed::Deployed::new(&facts.deployed).volume(ANONYMOUS).unwrap().exclusive);
    assert_eq!(keys(&translate(&web("scale: 2"), &facts).refusals), ["image"]);
    let without = accepted_with(&web("scale: 2, x-warren: {image_volumes: false}"), &facts);
    assert!(without.notes[0].text.starts_with("no longer mounts"));
}

#[test]
fn named_volumes_are_defined_once() {
    let translation = accepted(&project(
        "volumes: {own: {driver_opts: {type: none, o: bind, size: 1g, device: /mnt/a/}}, other: {external: true, name: old}}
services:
  db: {image: db, volumes: ['own:/a', 'other:/b']}
  web: {image: app, volumes_from: ['db:ro']}",
    ));
    let [Spec::Volume(a), Spec::External(_), _, _] = Vec::from_iter(specs(&translation))[..] else {
        panic!("{:?}", translation.objects);
    };
    assert_eq!(a.driver_options, [("type".into(), "bind".into()), ("device".into(), "/mnt/a".into())].into());
    assert_eq!(mounts(&translation), [(Volume, "own"), (Volume, "old")]);
    assert!(container(&translation, "web").mounts.iter().all(|mount| mount.read_only));
}

#[test]
fn secrets_and_configs_have_composes_paths_and_modes() {
    let project = project(
        "secrets: {key: {file: key.txt}}
configs: {site: {content: text}}
services: {web: {image: app, configs: [site], secrets: [key, {source: key, target: /etc/key, mode: 0440, uid: '7'}]}}",
    );
    let facts = |value| Facts { values: [("/srv/shop/key.txt".into(), value)].into(), ..Default::default() };
    let translation = accepted_with(&project, &facts(Ok(b"value".into())));
    let container = container(&translation, "web");
    let files = container.secrets.iter().chain(&container.configs).map(|it| (&*it.target, it.mode, &*it.user));
    assert_eq!(
        Vec::from_iter(files),
        [("/run/secrets/key", 0o444, ""), ("/etc/key", 0o440, "7"), ("/site", 0o444, "")]
    );
    let values = specs(&translation).filter_map(|it| if let Spec::Secret(it) = it { Some(&it.data[..]) } else { None });
    assert_eq!(Vec::from_iter(values), [&b"value"[..], b"text"]);
    assert_eq!(keys(&translate(&project, &facts(Err("no such file".into()))).refusals), ["secrets.key.file"]);
}

#[test]
fn read_only_files_travel_once_they_exist_and_must_not_vanish() {
    let project = web("volumes: ['./data:/data:ro']");
    let first = accepted_with(&project, &data(Source::Empty, &[]));
    let second = accepted_with(&project, &data(filled(), &first.objects));
    assert_eq!(mounts(&second), [(Files, "./data")]);
    assert_eq!(keys(&translate(&project, &data(Source::Absent, &second.objects)).refusals), ["volumes[0]"]);
}

#[test]
fn a_writable_copy_of_the_images_data_is_warned_about() {
    let facts = Facts { images: image_with_volume().images, ..data(filled(), &[]) };
    let warnings = |text| accepted_with(&web(text), &facts).warnings.len();
    assert_eq!(warnings("volumes: ['./data:/data/db']"), 1);
    assert_eq!(warnings("volumes: ['./data:/data'], x-warren: {files: [/data]}"), 0);
    assert_eq!(warnings("volumes: ['./data:/app']"), 0);
}

#[test]
fn a_refused_project_still_names_its_external_objects() {
    let project = project(
        "volumes: {own: {}, other: {external: true, name: old}}
services: {web: {image: app, gpus: all, volumes: ['own:/a', 'other:/b']}}",
    );
    assert_eq!(crate::external_objects(&project), [v1::ObjectName::new(v1::ObjectKind::Volume, "old")]);
}

#[test]
fn a_writable_copy_of_a_database_needs_confirmation() {
    let facts = Facts { databases: [("/srv/shop/data".into(), "PG_VERSION")].into(), ..data(filled(), &[]) };
    assert_eq!(keys(&translate(&web("volumes: ['./data:/db']"), &facts).refusals), ["volumes[0]"]);
    accepted_with(&web("volumes: ['./data:/db:ro']"), &facts);
    let confirmed = accepted_with(&web("volumes: ['./data:/db'], x-warren: {files: [/db]}"), &facts);
    let order = service(&confirmed, "web").update_config.as_ref().map(v1::UpdateConfig::order);
    assert_eq!(order, Some(v1::UpdateOrder::StopFirst), "two servers would share the copy");
}

#[test]
fn copies_that_lose_or_hide_data_are_warned_about() {
    let mut facts = data(filled(), &[]);
    facts.sources.insert("/srv/shop/a.sqlite3".into(), Source::File { digest: "sha256:2".into() });
    facts.images.insert("db".into(), v1::InspectImageResponse { volumes: vec!["/a/db".into()], ..Default::default() });
    for (services, expected) in [
        ("a: {image: db, volumes: ['./data:/a']}", "keeps data in /a/db"),
        ("a: {image: app, volumes: ['./a.sqlite3:/a']}", "looks like a database"),
        ("a: {image: app, volumes: ['./data:/a']}, b: {image: app, volumes: ['./data:/b:ro']}", "other services"),
        ("a: {image: app, scale: 2, volumes: [/app/node_modules, './data:/app']}", "hides what the image has"),
    ] {
        let warnings = accepted_with(&project(&format!("services: {{{services}}}")), &facts).warnings;
        assert!(matches!(&warnings[..], [warning] if warning.message.contains(expected)), "{services}: {warnings:?}");
    }
}

#[test]
fn a_directory_that_is_listed_as_a_volume_is_not_sent_with_its_parent() {
    let project = project(
        "services:
  db: {image: db, volumes: ['./data:/db'], x-warren: {volumes: [/db]}}
  web: {image: app, volumes: ['.:/app']}",
    );
    assert_eq!(needs(&project).sources[Path::new("/srv/shop")], [Path::new("data")]);
}

#[test]
fn volumes_and_ports_follow_a_tag_only_if_the_service_does() {
    let facts = |volume: &str, port, pushed, deployed: &[v1::Object]| {
        let image = v1::InspectImageResponse {
            volumes: vec![volume.into()],
            tcp_ports: vec![port],
            pushed,
            ..Default::default()
        };
        Facts { images: [("app".into(), image)].into(), deployed: deployed.into(), ..Default::default() }
    };
    let (inspected, uninspected) = (accepted_with(&web(""), &facts("/old", 81, false, &[])), accepted(&web("")));
    for deployed in [inspected.objects, uninspected.objects] {
        let moved = |pushed| facts("/data", 82, pushed, &deployed);
        let kept = accepted_with(&web(""), &moved(false));
        assert_eq!((&kept.objects, keys(&kept.warnings)), (&deployed, vec!["image"]));
        let pulled = Facts { resolves_tags: Some(true), ..moved(false) };
        for (text, facts) in [("", moved(true)), ("", pulled), ("pull_policy: always", moved(false))] {
            let followed = accepted_with(&web(text), &facts);
            assert_eq!(mounts(&followed), [(Volume, ANONYMOUS)]);
            assert_eq!(service(&followed, "web").ports[0].container_port, 82);
        }
    }
}

#[test]
fn services_with_data_in_host_paths_share_a_node() {
    let text = "services:
  writer: {image: app, platform: linux/amd64, volumes: ['/mnt/a/b:/a']}
  reader: {image: app, volumes: ['/mnt/a:/a:ro']}
  other: {image: app, volumes: ['/mnt/ab:/a:ro', '/run/dbus:/b']}
  placed: {image: app, volumes: ['/mnt/c:/a'], deploy: {placement: {constraints: [node.hostname==one]}}}
  web: {image: app, volumes: ['/mnt/d:/a'], scale: 2}";
    let translation = accepted(&project(text));
    let is_tied =
        |name| container(&translation, name).mounts.iter().any(|it| it.source == "host-paths" && it.read_only);
    assert_eq!(["writer", "reader", "other", "placed", "web"].map(is_tied), [true, true, false, false, false]);
    assert_eq!(keys(&translation.warnings), ["volumes"]);

    let user = "user: {image: app, volumes: ['host-paths:/a']}";
    let taken = accepted(&project(&format!("volumes: {{host-paths: {{}}}}\n{text}\n  {user}")));
    assert!(container(&taken, "writer").mounts[1].source.starts_with("host-paths-"));
}

#[test]
fn the_file_of_a_build_secret_is_confined_to_the_project() {
    let project = project("secrets: {key: {file: ./key}}\nservices: {web: {build: {context: ., secrets: [key]}}}");
    let expected = crate::BuildSecret::ProjectFile { project: "/srv/shop".into(), path: "/srv/shop/key".into() };
    assert_eq!(needs(&project).builds["localhost/shop-web"].secrets["key"], expected);
}
