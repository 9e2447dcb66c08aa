//! Simulated operators: they create, update, read and delete services and stacks, trying one manager after the other
//! until they reach the leader, and record the outcomes.

use std::{error::Error as _, time::Duration};

use rand::{Rng as _, SeedableRng as _, seq::SliceRandom as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use tonic::{Code, Status};
use warren_proto::{
    details::Details,
    v1::{
        self, Cause, secrets_client::SecretsClient, service_spec::Mode, services_client::ServicesClient,
        stacks_client::StacksClient, volumes_client::VolumesClient,
    },
};

use crate::{
    history::{Call, Operation, Outcome},
    network,
    shared::Shared,
    stacks,
};

/// Number of services that operators change concurrently, and the ranges of those that use a host port, an exclusive
/// volume or a secret. Some of them use the same port or volume.
const SERVICES: usize = 12;
const WITH_PORT: std::ops::Range<usize> = 0..3;
const WITH_VOLUME: std::ops::Range<usize> = 3..6;
const VOLUMES: usize = 2;
const WITH_SECRET: std::ops::Range<usize> = 6..9;
/// Name of the secret. Each new value replaces the containers that use it.
const SECRET: &str = "key";
/// A service's value encodes its number of replicas, which is less than `MOST_REPLICAS`, and one of `VARIANTS` variants
/// with different images, resources and ports.
const MOST_REPLICAS: u32 = 8;
const VARIANTS: u32 = 4;
/// Timeout of a call. Its outcome is unknown afterwards.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// Maximum number of retries of a call with an unknown outcome, under the same request id.
const REPEATS: usize = 2;
/// Number of calls of each operator that must be answered after the faults have ended.
const CALM_CALLS: u64 = 5;

fn number(name: &str) -> Option<usize> {
    name.strip_prefix("svc-")?.parse().ok()
}

/// Names of all services that may exist.
pub(crate) fn services() -> impl Iterator<Item = String> {
    (0..SERVICES).map(|number| format!("svc-{number}"))
}

/// The host port of the service's containers. Two services use the same one.
fn port(service: &str, variant: u32) -> Option<u32> {
    let number = number(service).filter(|number| WITH_PORT.contains(number))?;
    Some(8000 + number as u32 % 2 + 10 * (variant % 2))
}

/// The exclusive volume of the service's containers. Two services use the same one.
pub(crate) fn volume(service: &str) -> Option<String> {
    number(service).filter(|number| WITH_VOLUME.contains(number)).map(|number| format!("vol-{}", number % VOLUMES))
}

fn spec(name: &str, value: u32) -> v1::ServiceSpec {
    let (variant, replicas) = (value / MOST_REPLICAS, value % MOST_REPLICAS);
    let published = |host_port| v1::Port {
        container_port: 80,
        host_port,
        publish_mode: v1::PublishMode::Host.into(),
        ..Default::default()
    };
    let mount = |source| v1::Mount {
        r#type: v1::MountType::Volume.into(),
        source,
        target: "/data".to_owned(),
        ..Default::default()
    };
    let has_secret = number(name).is_some_and(|number| WITH_SECRET.contains(&number));
    let secret = has_secret.then(|| v1::SecretMount {
        source: SECRET.to_owned(),
        on_update: v1::OnUpdate::Restart.into(),
        ..Default::default()
    });
    v1::ServiceSpec {
        name: name.to_owned(),
        mode: Some(Mode::Replicated(v1::Replicated { replicas: replicas.into() })),
        container: Some(v1::ContainerSpec {
            image: format!("{IMAGE}{variant}"),
            mounts: volume(name).map(mount).into_iter().collect(),
            secrets: secret.into_iter().collect(),
            ..Default::default()
        }),
        resources: Some(v1::Resources {
            reservations: Some(v1::ResourceAmounts { cpu_millis: i64::from(variant) * 100, memory_bytes: 0 }),
            limits: None,
        }),
        ports: port(name, variant).map(published).into_iter().collect(),
        ..Default::default()
    }
}

/// Creates the volumes, which every node can mount.
async fn create_volumes(shared: &Shared, dice: &mut Xoshiro256PlusPlus) {
    let mut missing: Vec<String> = (0..VOLUMES).map(|number| format!("vol-{number}")).collect();
    while let Some(name) = missing.last().filter(|_| !shared.is_calm()) {
        let managers = shared.manager_names();
        let manager = &managers[dice.random_range(0..managers.len())];
        let mut options = vec![("type", "nfs"), ("device", ":/data"), ("o", "addr=192.0.2.1")];
        // One volume has a lease, so that its container can move when its node is lost.
        options.extend((missing.len() == 1).then_some(("lease", "10")));
        let request = v1::CreateVolumeRequest {
            name: name.clone(),
            driver_options: options.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            exclusive: true,
            ..Default::default()
        };
        let asked = async {
            let channel = network::connect(manager).await.ok()?;
            Some(VolumesClient::new(channel).create_volume(request).await.map_err(|status| status.code()))
        };
        match tokio::time::timeout(MAX_WAIT, asked).await {
            Ok(Some(Ok(_) | Err(Code::AlreadyExists))) => drop(missing.pop()),
            _ => tokio::time::sleep(Duration::from_millis(dice.random_range(20..200))).await,
        }
    }
}

/// Image name of the services' containers, followed by their variant.
const IMAGE: &str = "demo:";

/// Returns a service's value from its image and number of replicas.
pub(crate) fn value(image: &str, replicas: u32) -> Option<u32> {
    let variant: u32 = image.strip_prefix(IMAGE)?.parse().ok()?;
    Some(variant * MOST_REPLICAS + replicas)
}

fn value_of(service: Option<v1::Service>) -> Option<u32> {
    let spec = service?.spec?;
    match spec.mode? {
        Mode::Replicated(replicated) => value(&spec.container?.image, u32::try_from(replicated.replicas).ok()?),
        Mode::Global(_) => None,
    }
}

/// Updates the secret, or creates it if it does not exist. Returns false if no manager confirmed the change.
async fn set_secret(managers: &[String], dice: &mut Xoshiro256PlusPlus, shared: &Shared) -> bool {
    let value = dice.random::<[u8; 8]>();
    // One in four takes a slow uplink several heartbeat intervals.
    let data = value.repeat(if value[0] < 64 { 5000 } else { 1 });
    let name = || SECRET.to_owned();
    let request_id = format!("{:016x}", dice.random::<u64>());
    let create = v1::CreateSecretRequest { name: name(), data: data.clone(), ..Default::default() };
    let update = v1::UpdateSecretRequest { secret: name(), data, request_id, ..Default::default() };
    for manager in managers {
        let asked = async {
            let mut secrets = SecretsClient::new(network::connect(manager).await.ok()?);
            match secrets.update_secret(update.clone()).await {
                Ok(_) => Some(()),
                Err(status) if status.code() == Code::NotFound => {
                    secrets.create_secret(create.clone()).await.ok().map(drop)
                }
                Err(_) => None,
            }
        };
        if let Ok(Some(())) = tokio::time::timeout(MAX_WAIT, asked).await {
            shared.trace("the secret has another value".to_owned());
            return true;
        }
    }
    false
}

/// Runs an operator until the faults have ended and it has made its final calls.
pub(crate) async fn run(number: u64, seed: u64, shared: Shared) -> turmoil::Result {
    let mut dice = Xoshiro256PlusPlus::seed_from_u64(seed ^ 0x0e7a ^ (number << 40));
    while !set_secret(&shared.manager_names(), &mut dice, &shared).await {
        tokio::time::sleep(Duration::from_millis(dice.random_range(20..200))).await;
    }
    create_volumes(&shared, &mut dice).await;
    let mut left = CALM_CALLS;
    while left > 0 {
        tokio::time::sleep(Duration::from_millis(dice.random_range(20..400))).await;
        let mut managers = shared.manager_names();
        managers.shuffle(&mut dice);
        if dice.random_range(0..20) == 0 {
            set_secret(&managers, &mut dice, &shared).await;
        }
        let key = format!("svc-{}", dice.random_range(0..SERVICES));
        // Only one replica of a service with an exclusive volume can run.
        let most = if volume(&key).is_some() { 1 } else { 5 };
        let value = dice.random_range(1..=most) + MOST_REPLICAS * dice.random_range(0..VARIANTS);
        let operation = match dice.random_range(0..10) {
            0..3 => Operation::Create(value),
            3..6 => Operation::Set(value),
            6 => Operation::Delete,
            _ => Operation::Read,
        };
        let is_calm = shared.is_calm();
        let request = format!("{:016x}", dice.random::<u64>());
        let outcome =
            call_and_record(number, &managers, Asked { key: &key, operation, request, shared: &shared }).await;
        if is_calm && outcome.is_known() {
            left -= 1;
        }
    }
    shared.operator_is_done();
    Ok(())
}

/// Runs an operator of stacks, from the cluster's upgrade until the faults have ended and it has made its final calls.
pub(crate) async fn run_stacks(number: u64, seed: u64, shared: Shared) -> turmoil::Result {
    let mut dice = Xoshiro256PlusPlus::seed_from_u64(seed ^ 0x0e7a ^ (number << 40));
    let mut left = CALM_CALLS;
    while left > 0 {
        tokio::time::sleep(Duration::from_millis(dice.random_range(20..400))).await;
        let mut managers = shared.manager_names();
        managers.shuffle(&mut dice);
        let key = stacks::NAMES[dice.random_range(0..stacks::NAMES.len())];
        let operation = match dice.random_range(0..10) {
            0..6 => Operation::Apply(dice.random_range(1..500)),
            6 => Operation::Delete,
            _ => Operation::Read,
        };
        let is_calm = shared.is_calm();
        let request = format!("{:016x}", dice.random::<u64>());
        let outcome = call_and_record(number, &managers, Asked { key, operation, request, shared: &shared }).await;
        // Only applies count, so that every run has some.
        if is_calm && matches!((operation, outcome), (Operation::Apply(_), Outcome::Done)) {
            left -= 1;
        }
    }
    shared.operator_is_done();
    Ok(())
}

/// A request of an operator.
struct Asked<'a> {
    key: &'a str,
    operation: Operation,
    /// Request id, which is the same for retries.
    request: String,
    shared: &'a Shared,
}

/// Makes a call of the operator with this number, and adds it to the history.
async fn call_and_record(number: u64, managers: &[String], asked: Asked<'_>) -> Outcome {
    let called = turmoil::sim_elapsed().unwrap_or_default();
    let outcome = call_until_known(managers, &asked).await;
    let returned = turmoil::sim_elapsed().unwrap_or_default();
    let Asked { key, operation, shared, .. } = asked;
    shared.trace(format!("operator {number}: {key} {operation:?} {outcome:?}"));
    shared.record(Call { key: key.to_owned(), operation, outcome, called, returned });
    outcome
}

/// Calls and retries while the outcome is unknown. The request id keeps retries from being applied twice.
async fn call_until_known(managers: &[String], asked: &Asked<'_>) -> Outcome {
    let mut outcome = tokio::time::timeout(MAX_WAIT, call_any(managers, asked)).await.unwrap_or(Outcome::Unknown);
    for _ in 0..REPEATS {
        if outcome != Outcome::Unknown {
            break;
        }
        let repeated = tokio::time::timeout(MAX_WAIT, call_any(managers, asked)).await.unwrap_or(Outcome::Unknown);
        // An error of a retry does not tell what became of the first attempt, which may still be in progress.
        if matches!((asked.operation, repeated), (Operation::Read, _) | (_, Outcome::Done)) {
            outcome = repeated;
        }
    }
    outcome
}

/// Calls one manager after the other until one is the leader.
async fn call_any(managers: &[String], asked: &Asked<'_>) -> Outcome {
    for manager in managers {
        let outcome = call(manager, asked).await;
        if outcome != Outcome::NotDone {
            return outcome;
        }
    }
    Outcome::NotDone
}

async fn call(manager: &str, asked: &Asked<'_>) -> Outcome {
    let Asked { key, operation, request, shared } = asked;
    let (key, request_id) = (*key, request.clone());
    let outcome = |answer: Result<Outcome, Status>| answer.unwrap_or_else(|status| refused(&status, shared));
    // No connection, so no request was sent.
    let Ok(channel) = network::connect(manager).await else { return Outcome::NotDone };
    let mut services = ServicesClient::new(channel.clone());
    let mut stacks = StacksClient::new(channel);
    let is_stack = stacks::NAMES.contains(&key);
    match *operation {
        Operation::Apply(version) => {
            shared.send_stack_write(manager);
            match stacks.apply(stacks::request(key, version, request_id)).await {
                Err(status) if stacks::is_invalid(version) && !Details::of(&status).violations.is_empty() => {
                    Outcome::Invalid
                }
                answer => outcome(answer.map(|_| Outcome::Done)),
            }
        }
        Operation::Delete if is_stack => {
            shared.send_stack_write(manager);
            let request = v1::DeleteStackRequest { stack: key.to_owned(), dry_run: false, volumes: true, request_id };
            outcome(stacks.delete_stack(request).await.map(|_| Outcome::Done))
        }
        Operation::Read if is_stack => {
            let read = stacks.export_stack(v1::ExportStackRequest { stack: key.to_owned() }).await;
            outcome(read.map(|answer| Outcome::Read(stacks::exported_version(&answer.into_inner().objects))))
        }
        Operation::Create(value) => {
            let request = v1::CreateServiceRequest { spec: Some(spec(key, value)), request_id, ..Default::default() };
            outcome(services.create_service(request).await.map(|_| Outcome::Done))
        }
        Operation::Set(value) => {
            let request = v1::UpdateServiceRequest {
                service: key.to_owned(),
                spec: Some(spec(key, value)),
                version: 0,
                request_id,
                ..Default::default()
            };
            outcome(services.update_service(request).await.map(|_| Outcome::Done))
        }
        Operation::Delete => {
            let request = v1::DeleteServiceRequest { service: key.to_owned(), request_id };
            outcome(services.delete_service(request).await.map(|_| Outcome::Done))
        }
        Operation::Read => {
            let read = services.get_service(v1::GetServiceRequest { service: key.to_owned(), applied: false }).await;
            outcome(read.map(|answer| Outcome::Read(value_of(answer.into_inner().service))))
        }
    }
}

fn refused(status: &Status, shared: &Shared) -> Outcome {
    let cause = Details::of(status).cause;
    match status.code() {
        // Another service uses the port on the same node.
        Code::AlreadyExists if cause == Cause::PortTaken => Outcome::NotDone,
        Code::AlreadyExists => Outcome::Exists,
        Code::NotFound => Outcome::Absent,
        Code::Aborted => Outcome::NotDone,
        Code::Unavailable if cause == Cause::NotLeader => Outcome::NotDone,
        // The connection was lost, or the manager reports an unknown outcome.
        _ if status.source().is_some() => Outcome::Unknown,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => Outcome::Unknown,
        code => {
            shared.fail(format!("an operator was told {code:?}: {}", status.message()));
            Outcome::Unknown
        }
    }
}
