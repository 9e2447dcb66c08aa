//! What the engines tell about a container.

use std::{fmt, net::SocketAddr, sync::Arc};

use warren_telemetry::Description;

/// The resource attributes with the name of a pod that has no controller, and of a Job.
pub(super) const OF_POD: &str = "k8s.pod.name";
pub(super) const OF_JOB: &str = "k8s.job.name";
/// Names that [`crate::probes::Groups::name`] uses for the reserved groups.
const RESERVED: [&str; 3] = ["host", "other", "unknown"];

/// What a container belongs to: the labels of its metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Workload {
    /// A Kubernetes namespace, a Compose project or a stack of Warren; empty if there is none.
    pub(super) namespace: String,
    /// The controller of the container's Kubernetes pod, its Podman pod, its Compose or Swarm service, or its own name.
    pub(super) name: String,
    /// Name of the container in its pod; empty if it is in none.
    pub(super) container: String,
    /// If `name` is generated: the name that it shares with others of its kind while it is young.
    pub(super) shared_name: Option<String>,
    pub(super) description: Arc<Description>,
    /// What may differ between the containers of a workload.
    pub(super) instance: Instance,
}

/// A Kubernetes container's pod and image, the name that users know it by, and the TCP ports that Docker publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) pod: String,
    pub(super) pod_uid: String,
    pub(super) image: String,
    pub(super) name: String,
    pub(super) ports: Vec<SocketAddr>,
}

impl Workload {
    /// Sets a resource attribute, unless its value is empty.
    pub(super) fn describe(&mut self, attribute: &str, value: &str) {
        if !value.is_empty() {
            Arc::make_mut(&mut self.description).attributes.insert(attribute.to_owned(), value.to_owned());
        }
    }

    /// Describes its image without the tag, which every update changes.
    pub(super) fn describe_image(&mut self, image: &str) {
        if !image.starts_with("sha256:") {
            self.describe("container.image.name", warren_telemetry::split_image(image).0);
        }
    }

    /// Takes the shared name, if there is one.
    pub(super) fn share_name(&mut self) {
        let Some(shared) = &self.shared_name else { return };
        self.name.clone_from(shared);
        // These are those of one container.
        let attributes = &mut Arc::make_mut(&mut self.description).attributes;
        attributes.retain(|attribute, _| !matches!(attribute.as_str(), OF_POD | OF_JOB));
    }
}

impl fmt::Display for Workload {
    /// Formats the workload as the name of a group; see [`crate::probes::Groups::labels`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { namespace, name, container, .. } = self;
        let is_taken = namespace.is_empty() && container.is_empty() && RESERVED.contains(&name.as_str());
        write!(f, "{namespace}/{name}{}/{container}", if is_taken { "-container" } else { "" })
    }
}
