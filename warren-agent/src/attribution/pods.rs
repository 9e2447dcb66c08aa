//! Derives the workload of a Kubernetes pod from its name and labels. The pod's `ownerReferences` are available only
//! from the API server, which the agent does not need.

use std::{collections::HashMap, sync::Arc};

use warren_telemetry::Description;

use super::{
    Instance, Workload, generated,
    workload::{OF_JOB, OF_POD},
};

/// Labels that a pod of a Deployment or an Argo Rollout has, with the hash that is in its name.
const TEMPLATE_HASH: [&str; 2] = ["pod-template-hash", "rollouts-pod-template-hash"];
/// Maximum length of a generated name, and of the random part at its end.
const NAME_LEN: usize = 63;
const RANDOM_LEN: usize = 5;
/// Label that pods of StatefulSets and DaemonSets have.
const REVISION_HASH: &str = "controller-revision-hash";
/// Label that a pod of a StatefulSet has.
const STATEFUL_SET: &str = "statefulset.kubernetes.io/pod-name";
/// Labels with the name of a pod's Job; the second is that of Kubernetes before 1.27.
const JOB: [&str; 2] = ["batch.kubernetes.io/job-name", "job-name"];
/// A CronJob appends the scheduled time to the names of its Jobs, in minutes since the epoch. This is the range of the
/// years 2019 to 2085; a date like 20240115 is outside.
const MINUTES: std::ops::Range<u32> = 26_000_000..61_000_000;

/// Returns the workload of a pod.
pub(super) fn workload(namespace: &str, pod: &str, labels: &HashMap<String, String>) -> Workload {
    let (kind, name) = controller(pod, labels);
    let mut workload = Workload {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        shared_name: generated::prefix(name).filter(|_| matches!(kind, OF_JOB | OF_POD)),
        description: Arc::new(Description { labels: Some(labels.clone()), ..Description::default() }),
        instance: Instance { pod: pod.to_owned(), name: pod.to_owned(), ..Instance::default() },
        container: String::new(),
    };
    workload.describe("k8s.namespace.name", namespace);
    workload.describe(kind, name);
    workload
}

/// Returns the resource attribute for the kind of a pod's controller, and the controller's name.
fn controller<'a>(pod: &'a str, labels: &'a HashMap<String, String>) -> (&'static str, &'a str) {
    // `get` instead of slicing, which could panic: Kubernetes allows only ASCII names, but any image can set these
    // labels.
    let without_last = |name: &'a str| match name.get(..NAME_LEN - RANDOM_LEN) {
        // A long name is cut to make room for the random part, and the hyphen between them may be missing.
        Some(rest) if name.len() == NAME_LEN => rest.trim_end_matches('-'),
        _ => name.rsplit_once('-').map_or(name, |(rest, _)| rest),
    };
    if let Some(hash) = TEMPLATE_HASH.iter().find_map(|label| labels.get(*label)) {
        let replica_set = without_last(pod);
        // The end of the hash may have been cut too.
        let hash = (1..=hash.len()).rev().filter_map(|length| hash.get(..length));
        let mut cut = hash.filter_map(|hash| replica_set.strip_suffix(hash)?.strip_suffix('-'));
        return ("k8s.deployment.name", cut.next().unwrap_or(replica_set));
    }
    if let Some(job) = JOB.iter().find_map(|label| labels.get(*label)) {
        return match job.rsplit_once('-') {
            Some((cron_job, at)) if at.parse().is_ok_and(|minutes| MINUTES.contains(&minutes)) => {
                ("k8s.cronjob.name", cron_job)
            }
            _ => (OF_JOB, job),
        };
    }
    if labels.contains_key(STATEFUL_SET) {
        ("k8s.statefulset.name", without_last(pod))
    } else if labels.contains_key(REVISION_HASH) {
        ("k8s.daemonset.name", without_last(pod))
    } else {
        (OF_POD, pod)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_name_and_labels_identify_the_controller() {
        for (pod, labels, expected) in [
            ("api-gateway-7d4b9c6f5-x2x9k", &[(TEMPLATE_HASH[0], "7d4b9c6f5")][..], "api-gateway"),
            ("api-6b7-x2x9k", &[(TEMPLATE_HASH[1], "6b7")], "api"),
            (
                "a-service-with-a-name-of-forty-eight-characters-7d4b9c6f5-x2x9k",
                &[(TEMPLATE_HASH[0], "7d4b9c6f5")],
                "a-service-with-a-name-of-forty-eight-characters",
            ),
            (
                "a-service-with-a-name-that-is-longer-than-forty-eight-7d4bx2x9k",
                &[(TEMPLATE_HASH[0], "7d4b9c6f5")],
                "a-service-with-a-name-that-is-longer-than-forty-eight",
            ),
            (
                "a-daemon-set-with-a-name-that-is-longer-than-fifty-eight-cx7k2p",
                &[(REVISION_HASH, "66c8")],
                "a-daemon-set-with-a-name-that-is-longer-than-fifty-eight-c",
            ),
            ("db-0", &[(STATEFUL_SET, "db-0"), (REVISION_HASH, "db-5f6b")], "db"),
            ("node-exporter-x7k2p", &[(REVISION_HASH, "66c8")], "node-exporter"),
            ("backup-28391234-abcde", &[("job-name", "backup-28391234")], "backup"),
            ("migrate-2-abcde", &[(JOB[0], "migrate-2")], "migrate-2"),
            ("report-20240115-abcde", &[(JOB[0], "report-20240115")], "report-20240115"),
            ("kube-apiserver-node-1", &[], "kube-apiserver-node-1"),
            ("alone", &[], "alone"),
            ("not-ascii", &[(TEMPLATE_HASH[0], "é")], "not"),
            (
                "a-name-that-kubernetes-refuses-because-it-ends-with-a-café-x2x",
                &[(REVISION_HASH, "66c8")],
                "a-name-that-kubernetes-refuses-because-it-ends-with-a-café",
            ),
        ] {
            let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            assert_eq!(workload("shop", pod, &labels).to_string(), format!("shop/{expected}/"), "{pod}");
        }
    }
}
