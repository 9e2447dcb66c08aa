//! The options of services.

use clap::{Args, ValueEnum};
use warren_manifest::parse;
use warren_proto::v1::{self, service_spec::Mode};

use super::{
    autoscale::AutoscaleOptions,
    container::ContainerOptions,
    merge::{merge, port_key, set},
    updates::UpdateOptions,
};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum EndpointMode {
    /// The addresses of the ready containers, in varying order.
    Dnsrr,
    /// The service's virtual IP addresses.
    Vip,
}

impl From<EndpointMode> for i32 {
    fn from(value: EndpointMode) -> Self {
        Self::from(match value {
            EndpointMode::Dnsrr => v1::EndpointMode::Dnsrr,
            EndpointMode::Vip => v1::EndpointMode::Vip,
        })
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Readiness {
    /// It listens on the declared TCP ports.
    Listening,
    /// It runs.
    Running,
    /// It is healthy.
    Health,
    /// It is healthy or, without a health check, has listened or had time to.
    Settled,
}

impl From<Readiness> for i32 {
    fn from(value: Readiness) -> Self {
        Self::from(match value {
            Readiness::Listening => v1::ReadinessCondition::Listening,
            Readiness::Running => v1::ReadinessCondition::Running,
            Readiness::Health => v1::ReadinessCondition::Health,
            Readiness::Settled => v1::ReadinessCondition::Settled,
        })
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ServiceOptions {
    /// Number of replicas.
    #[arg(
        long,
        allow_negative_numbers = true,
        conflicts_with = "global",
        value_name = "N",
        help_heading = "Scheduling"
    )]
    replicas: Option<i64>,
    /// Run one container on every eligible node.
    #[arg(long, help_heading = "Scheduling")]
    global: bool,
    #[command(flatten)]
    container: ContainerOptions,
    /// Restart policy, when a container has ended: any (or always), on-failure, on-failure:ATTEMPTS, or never (or no).
    #[arg(long, value_name = "POLICY", value_parser = parse::restart, help_heading = "Process")]
    restart: Option<(v1::RestartCondition, u32)>,
    /// Backoff before the first restart, like 5s; doubles with each consecutive failure [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Process")]
    restart_delay: Option<pbjson_types::Duration>,
    /// Consecutive failures after which restarts stop; 0 is unlimited. After 30 s of running, the count starts again.
    #[arg(long, value_name = "N", help_heading = "Process")]
    restart_max_attempts: Option<u32>,
    /// Port to publish, as 8080:80, 8080:80/udp, or published=8080,target=80,protocol=tcp,mode=ingress,name=http; may
    /// be repeated. Containers get no requests before they listen on all of these TCP ports (see --readiness). In
    /// mode ingress (default) every node listens; in mode host only nodes that run a container. Omit published= to
    /// declare a port without publishing it. Declared ports are used for readiness and, with name=, for SRV records.
    /// Also declare the port to which `warren ingress` forwards requests. 8000-8002:8000-8002 publishes a range, and
    /// 127.0.0.1:8080:80 only on the loopback address of the nodes.
    #[arg(long, short, value_name = "PORT", value_parser = parse::ports, help_heading = "Network")]
    publish: Vec<parse::Ports>,
    /// Send the connections to a node's published ports to its own containers, if it has any. These see the client's
    /// address.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Network")]
    prefer_local: Option<bool>,
    /// DNS answers for the service's name: its virtual address (vip) or container addresses (dnsrr).
    #[arg(long, value_enum, ignore_case = true, help_heading = "Network")]
    endpoint_mode: Option<EndpointMode>,
    /// Containers of other stacks that may connect: STACK, STACK/SERVICE, or '*' for all; may be repeated.
    #[arg(long, value_name = "STACK[/SERVICE]", help_heading = "Network")]
    allow_from: Vec<String>,
    /// Health check: http://:8080/PATH, https://:8443/PATH, tcp://:5432, grpc://:50051/SERVICE, or exec:COMMAND, run by
    /// a shell in the container.
    #[arg(long, value_name = "CHECK", value_parser = parse::health, help_heading = "Health check")]
    health: Option<v1::health_check::Check>,
    /// Time between health checks, like 10s or 500ms [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Health check")]
    health_interval: Option<pbjson_types::Duration>,
    /// Timeout of a health check [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Health check")]
    health_timeout: Option<pbjson_types::Duration>,
    /// Consecutive failures after which a container is unhealthy and replaced [default: 3]
    #[arg(long, value_name = "N", help_heading = "Health check")]
    health_retries: Option<u32>,
    /// Grace period after start in which failures do not count, until the first success.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Health check")]
    health_start_period: Option<pbjson_types::Duration>,
    /// Condition for a container to get requests [default: listening on all declared TCP ports and, with a health
    /// check, healthy]
    #[arg(long, value_enum, ignore_case = true, value_name = "CONDITION", help_heading = "Updates")]
    readiness: Option<Readiness>,
    /// How long a container may run without listening on its declared TCP ports, or without passing a health check,
    /// before it is replaced [default: 5m from the end of its start]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    ready_timeout: Option<pbjson_types::Duration>,
    /// Time for requests in progress, from when a container gets no new connections to its stop signal [default: until
    /// they have ended, at most 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    drain_delay: Option<pbjson_types::Duration>,
    #[command(flatten)]
    updates: UpdateOptions,
    /// Check the image's tag at this interval, like 5m, and update the service when it names another digest.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    follow_image: Option<pbjson_types::Duration>,
    /// How long the tag must have named a digest before it is deployed, like 1h [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Updates")]
    follow_image_min_age: Option<pbjson_types::Duration>,
    #[command(flatten)]
    autoscale: AutoscaleOptions,
}

impl ServiceOptions {
    /// Sets the fields whose options are given.
    pub(crate) fn apply(self, spec: &mut v1::ServiceSpec) {
        self.container.apply(spec);
        self.updates.apply(spec);
        self.autoscale.apply(spec);
        set(&mut spec.mode, self.replicas.map(|replicas| Mode::Replicated(v1::Replicated { replicas })));
        set(&mut spec.mode, self.global.then_some(Mode::Global(v1::Global {})));
        set(&mut spec.endpoint_mode, self.endpoint_mode);
        set(&mut spec.prefer_local, self.prefer_local);
        set(&mut spec.drain_delay, self.drain_delay);
        merge(&mut spec.ports, self.publish.concat(), port_key);
        merge(&mut spec.allow_from, self.allow_from, String::clone);

        if self.follow_image.is_some() || self.follow_image_min_age.is_some() {
            let following = spec.follow_image.get_or_insert_default();
            set(&mut following.every, self.follow_image);
            set(&mut following.min_age, self.follow_image_min_age);
        }

        let restart = spec.restart.get_or_insert_default();
        let (condition, attempts) = self.restart.unzip();
        set(&mut restart.condition, condition);
        set(&mut restart.max_attempts, self.restart_max_attempts.max(attempts.filter(|attempts| *attempts > 0)));
        set(&mut restart.delay, self.restart_delay);

        let container = spec.container.get_or_insert_default();
        set(&mut container.readiness, self.readiness);
        set(&mut container.ready_timeout, self.ready_timeout);
        let health = container.health_check.get_or_insert_default();
        set(&mut health.check, self.health);
        set(&mut health.interval, self.health_interval);
        set(&mut health.timeout, self.health_timeout);
        set(&mut health.retries, self.health_retries);
        set(&mut health.start_period, self.health_start_period);
        container.health_check.take_if(|health| *health == v1::HealthCheck::default());
    }
}
