//! Where containers run, and with which resources.

use warren_proto::v1;

use crate::{context::Draft, field::Field};

/// The kernel's default period for CPU quotas, in microseconds.
const CPU_PERIOD: i64 = 100_000;
/// The kernel's largest number of processes (PID_MAX_LIMIT), which stands for no limit.
const MAX_PIDS: i64 = 4 << 20;

pub(crate) fn translate(draft: &mut Draft<'_>) {
    let source = draft.source.clone();
    for (name, value) in source.text_map("deploy.labels") {
        // Viewers read a service's labels, and Traefik's middlewares have password hashes and tokens.
        if !name.to_ascii_lowercase().starts_with("traefik.http.middlewares.") {
            draft.spec.labels.entry(name).or_insert(value);
        }
    }
    draft.spec.resources = Some(resources(&source));
    let pids = source.integer("deploy.resources.limits.pids").or(source.integer("pids_limit"));
    draft.container.pids_limit = pids.map_or(0, |limit: i64| if limit < 0 { MAX_PIDS } else { limit });

    let constraints = source.items("deploy.placement.constraints").into_iter().map(|it| (constraint(&it), it));
    for (constraint, field) in constraints.chain(source.get("platform").map(|it| (platform(&it), it))) {
        let Some(constraint) = constraint else { continue };
        draft.trace(&format!("constraints[{}]", draft.spec.constraints.len()), &field);
        draft.spec.constraints.push(constraint);
    }
    let placement = v1::Placement {
        spread: source.items("deploy.placement.preferences").iter().filter_map(|it| it.text("spread")).collect(),
        max_per_node: source.integer("deploy.placement.max_replicas_per_node").unwrap_or(0),
    };
    draft.spec.placement = Some(placement).filter(|it| *it != v1::Placement::default());
}

fn resources(source: &Field<'_>) -> v1::Resources {
    let millis = |path| {
        let field = source.get(path)?;
        field.require(field.node.as_f64(), "must be a number").map(|cpus| (cpus * 1000.0).round() as i64)
    };
    let quota = || {
        let quota = source.integer::<i64>("cpu_quota")?.max(0);
        Some(quota.saturating_mul(1000) / source.integer("cpu_period").filter(|it| *it > 0).unwrap_or(CPU_PERIOD))
    };
    v1::Resources {
        limits: Some(v1::ResourceAmounts {
            cpu_millis: millis("deploy.resources.limits.cpus").or(millis("cpus")).or_else(quota).unwrap_or(0),
            memory_bytes: amount(source, "deploy.resources.limits.memory", "mem_limit"),
        }),
        reservations: Some(v1::ResourceAmounts {
            cpu_millis: millis("deploy.resources.reservations.cpus").unwrap_or(0),
            memory_bytes: amount(source, "deploy.resources.reservations.memory", "mem_reservation"),
        }),
    }
}

/// Returns an amount for which there are two keys, or 0 for none. Docker also writes that as -1.
fn amount(source: &Field<'_>, key: &str, older_key: &str) -> i64 {
    source.integer(key).or(source.integer(older_key)).unwrap_or(0).max(0)
}

/// Translates a constraint of Swarm. The manager refuses attributes that it does not know.
fn constraint(field: &Field<'_>) -> Option<String> {
    let text = field.to_text();
    let position = ["==", "!="].into_iter().filter_map(|operator| text.find(operator)).min();
    let (attribute, rest) = text.split_at(field.require(position, "must compare with == or !=")?);
    let (operator, value) = rest.split_at(2);
    let value = value.trim();
    match attribute.trim() {
        "node.platform.arch" => {
            return Some(format!("node.architecture{operator}{}", warren_spec::architecture(value)));
        }
        "node.platform.os" if value.eq_ignore_ascii_case("linux") == (operator == "==") => {}
        "node.platform.os" => field.refuse("all nodes run Linux: remove the constraint"),
        "node.role" => field.ignore("nodes have no role; use `warren node label` and node.labels.NAME"),
        attribute => return Some(format!("{attribute}{operator}{value}")),
    }
    None
}

/// Returns the constraint for a platform, since nodes emulate no other architecture.
fn platform(field: &Field<'_>) -> Option<String> {
    let text = field.to_text().to_ascii_lowercase();
    match text.split('/').collect::<Vec<_>>()[..] {
        ["" | "linux"] => None,
        ["linux", architecture, ..] | [architecture] if architecture != "windows" => {
            Some(format!("node.architecture=={}", warren_spec::architecture(architecture)))
        }
        _ => field.require(None, &format!("{text:?} is not supported: use an image for Linux")),
    }
}
