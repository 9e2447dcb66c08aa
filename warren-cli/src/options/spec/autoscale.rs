//! The options of a service's `autoscale`.

use clap::Args;
use warren_manifest::parse;
use warren_proto::v1;

use super::merge::set;

#[derive(Args, Clone, Debug)]
pub(super) struct AutoscaleOptions {
    /// Minimum number of replicas; with 0, the service sleeps while it is idle [default: 0 with --idle-after, otherwise 1]
    #[arg(long, value_name = "N", help_heading = "Autoscaling")]
    autoscale_min: Option<u32>,
    /// Maximum number of replicas; needed with a target.
    #[arg(long, value_name = "N", help_heading = "Autoscaling")]
    autoscale_max: Option<u32>,
    /// Target CPU for each replica, in cores, like 0.5.
    #[arg(long, value_name = "CORES", value_parser = parse::millis, help_heading = "Autoscaling")]
    autoscale_cpu: Option<i64>,
    /// Target requests per second for each replica.
    #[arg(long, value_name = "N", help_heading = "Autoscaling")]
    autoscale_requests: Option<u32>,
    /// Time without a request or an open connection after which the service sleeps, like 10m.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Autoscaling")]
    idle_after: Option<pbjson_types::Duration>,
}

impl AutoscaleOptions {
    pub(super) fn apply(self, spec: &mut v1::ServiceSpec) {
        let autoscale = spec.autoscale.get_or_insert_default();
        // The manager has stored defaults for these two, with which the other option could never be given alone.
        if self.autoscale_min.is_some_and(|min| min > 0) {
            autoscale.idle_after = None;
        } else if self.idle_after.is_some() {
            autoscale.min_replicas = Some(0);
        }
        set(&mut autoscale.min_replicas, self.autoscale_min);
        set(&mut autoscale.max_replicas, self.autoscale_max);
        set(&mut autoscale.cpu_millis, self.autoscale_cpu);
        set(&mut autoscale.requests_per_second, self.autoscale_requests);
        set(&mut autoscale.idle_after, self.idle_after);
        spec.autoscale.take_if(|autoscale| *autoscale == v1::Autoscale::default());
    }
}
