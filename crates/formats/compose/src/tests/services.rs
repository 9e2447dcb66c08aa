use v1::{DependencyCondition, RestartCondition, health_check::Check};

use super::*;
use crate::needs;

#[test]
fn a_service_gets_dockers_defaults() {
    let translation = accepted(&web(""));
    let (service, container) = (service(&translation, "web"), container(&translation, "web"));
    assert_eq!(service.restart.unwrap().condition(), RestartCondition::Never);
    assert_eq!(service.update_config.as_ref().unwrap().on_failure(), v1::FailureAction::Rollback);
    assert_eq!(container.readiness(), v1::ReadinessCondition::Settled);
    assert_eq!(container.no_new_privileges, Some(false));
    assert!(service.serve_unready && container.docker_dns && !container.no_entrypoint && !service.internal);
    let check = Some(Check::Image(v1::ImageCheck::default()));
    assert_eq!(container.health_check, Some(v1::HealthCheck { check, keep_unhealthy: true, ..Default::default() }));
    assert_eq!(translation.warnings, []);
}

#[test]
fn the_process_runs_as_under_docker() {
    let translation = accepted(&web(
        "entrypoint: [], command: a 'b c', environment: [A=$$1, B=, UNSET], user: '7:', working_dir: /app/, \
         shm_size: 1m, ulimits: {nofile: 9, core: {soft: 0, hard: -1}}, security_opt: [no-new-privileges], \
         cap_add: [ALL], cap_drop: [sys_admin], healthcheck: {test: a || b, start_period: 20m}",
    ));
    let container = container(&translation, "web");
    assert!(container.no_entrypoint && container.no_new_privileges());
    assert_eq!(container.args, ["a", "b c"]);
    assert_eq!(container.env, [("A".into(), "$1".into()), ("B".into(), String::new())].into());
    assert_eq!((&*container.user, &*container.working_dir, container.shm_size_bytes), ("7", "/app", 1 << 20));
    assert_eq!(Vec::from_iter(container.ulimits.values().map(|it| (it.soft, it.hard))), [(0, -1), (9, 9)]);
    let is_added = |name: &str| container.capabilities_add.iter().any(|it| it == name);
    assert_eq!(["ALL", "SYS_ADMIN", "NET_ADMIN"].map(is_added), [false, false, true]);
    let command = ["/bin/sh", "-c", "a || b"].map(String::from).into();
    assert_eq!(container.health_check.clone().unwrap().check, Some(Check::Image(v1::ImageCheck { command })));
    let deadline = service(&translation, "web").update_config.as_ref().unwrap().progress_deadline;
    assert_eq!(deadline.unwrap().seconds, 33 * 60);
    assert_eq!(translation.warnings, []);
}

#[test]
fn swarms_deploy_section_is_translated() {
    let translation = accepted(&web(
        "deploy: {replicas: 3, resources: {limits: {cpus: '0.7', memory: 64M}}, restart_policy: {max_attempts: 2}, \
         update_config: {parallelism: 0, order: stop-first}, placement: {preferences: [{spread: node.labels.zone}], \
         constraints: ['node.labels.a != b', 'node.platform.os==linux', 'node.platform.arch == x86_64']}}",
    ));
    let service = service(&translation, "web");
    assert_eq!(service.mode, Some(v1::service_spec::Mode::Replicated(v1::Replicated { replicas: 3 })));
    assert_eq!(service.constraints, ["node.labels.a!=b", "node.architecture==amd64"]);
    assert_eq!(service.placement.as_ref().unwrap().spread, ["node.labels.zone"]);
    assert_eq!(
        service.resources.unwrap().limits,
        Some(v1::ResourceAmounts { cpu_millis: 700, memory_bytes: 64 << 20 })
    );
    let (restart, update) = (service.restart.unwrap(), service.update_config.as_ref().unwrap());
    assert_eq!((restart.condition(), restart.max_attempts), (RestartCondition::Any, 2));
    assert_eq!((update.parallelism, update.order()), (3, v1::UpdateOrder::StopFirst));
    assert_eq!(translation.warnings, []);
}

const MIGRATION: &str = "services:
  db: {image: db, pull_policy: always}
  migrate: {image: app, restart: 'on-failure:2'}
  web:
    image: app:latest
    build: {context: ., args: {A: b}, ssh: [default]}
    depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}
";

#[test]
fn a_service_that_must_complete_is_a_job_whatever_is_selected() {
    let mut project = project(MIGRATION);
    let translation = accepted(&project);
    let conditions: Vec<_> = service(&translation, "web").depends_on.iter().map(v1::Dependency::condition).collect();
    assert_eq!(conditions, [DependencyCondition::Ready, DependencyCondition::Completed]);
    let job = service(&translation, "migrate");
    assert_eq!((job.job.as_ref().unwrap().retries, job.mode, job.restart), (2, None, None));

    project.select(&["migrate".to_owned()], true).unwrap();
    assert_eq!(service(&accepted(&project), "migrate"), job);
}

#[test]
fn a_deployed_service_keeps_its_kind_when_another_begins_to_wait_for_it() {
    let deployed = accepted(&project("services: {migrate: {image: app}}")).objects;
    let translation = accepted_with(&project(MIGRATION), &Facts { deployed, ..Default::default() });
    assert_eq!(service(&translation, "migrate").job, None);
}

#[test]
fn services_share_a_built_image_and_a_dry_run_keeps_it() {
    let project = project(MIGRATION);
    let needs = needs(&project);
    assert_eq!(Vec::from_iter(needs.images.keys()), ["db"]);
    let build = &needs.builds["localhost/shop-web"];
    assert_eq!((&*build.context, &*build.args["A"], &*build.ssh[0]), ("/srv/shop", "b", "default"));

    let image = "localhost/shop-web@sha256:1";
    let builds = [("localhost/shop-web".into(), image.into())].into();
    let built = accepted_with(&project, &Facts { builds, ..Default::default() });
    assert_eq!(["web", "migrate"].map(|name| &container(&built, name).image), [image; 2]);
    assert_eq!(built.resolve_images, ["db"]);

    let facts = Facts { deployed: built.objects, ..Default::default() };
    assert_eq!(accepted_with(&project, &facts).objects, facts.deployed);
}
