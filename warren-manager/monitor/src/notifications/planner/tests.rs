use warren_manager_state::{Actor, Event, Origin};

use super::*;
use crate::notifications::Pacing;

const EVERYTHING: Selection =
    Selection { stacks: BTreeSet::new(), severity: Severity::Warning, omits_log_lines: false };

fn problem(stack: &str, name: impl ToString, severity: Severity) -> Problem {
    let name = name.to_string();
    Problem {
        id: name.clone(),
        name,
        stack: stack.to_owned(),
        object_kind: "service".to_owned(),
        severity: severity.into(),
        ..Problem::default()
    }
}

/// Runs a new planner for some seconds. Returns the messages that it sends, each as its events and names.
fn messages(
    selection: Selection,
    ledger: &mut Ledger,
    seconds: u64,
    mut problems_at: impl FnMut(u64, &mut State) -> Vec<Problem>,
) -> Vec<Vec<String>> {
    let mut planner = NotificationPlanner::new(selection);
    let mut pacing = Pacing::default();
    let mut state = State::default();
    let mut sent = Vec::new();
    for second in (0..seconds).step_by(2) {
        let uptime = Duration::from_secs(second);
        let list = v1::ListProblemsResponse { problems: problems_at(second, &mut state), incomplete: false };
        planner.plan(ledger, &list, &state, uptime, Timestamp(0));
        if pacing.allows(&ledger.outbox, uptime) {
            pacing.record(uptime);
            sent.push(ledger.outbox.drain(..).map(|news| format!("{} {}", news.event, news.name)).collect());
        }
    }
    sent
}

fn web_if(is_down: bool) -> Vec<Problem> {
    Vec::from_iter(is_down.then(|| problem("", "web", Severity::Critical)))
}

#[test]
fn the_next_leader_does_not_repeat_a_beginning_and_tells_the_end() {
    let mut ledger = Ledger::default();
    assert!(messages(EVERYTHING, &mut ledger, 100, |second, _| web_if(second % 10 == 0)).is_empty());
    assert_eq!(messages(EVERYTHING, &mut ledger, 6, |_, _| web_if(true)), [["problem.began web"]]);
    assert!(messages(EVERYTHING, &mut ledger, 100, |second, _| web_if(second > 20)).is_empty());
    assert_eq!(messages(EVERYTHING, &mut ledger, 100, |_, _| web_if(false)), [["problem.ended web"]]);
}

#[test]
fn failing_requests_wait_for_their_incident_but_not_for_long() {
    let is_told_within = |seconds: u64, incident_from: u64| {
        let failing = |second, _: &mut State| {
            let incident = if second >= incident_from { "9g" } else { "" }.to_owned();
            let kind = ProblemKind::RequestsFailing.name().into_owned();
            vec![Problem { kind, incident, ..problem("", "web", Severity::Critical) }]
        };
        !messages(EVERYTHING, &mut Ledger::default(), seconds + 1, failing).is_empty()
    };
    assert!(is_told_within(4, 0));
    assert!(!is_told_within(6, 8) && is_told_within(8, 8));
    assert!(is_told_within(10, u64::MAX));
}

#[test]
fn an_hour_of_flapping_gives_a_few_messages() {
    for period in [8, 40, 120, 400] {
        let sent = messages(EVERYTHING, &mut Ledger::default(), 5400, |second, _| {
            web_if(second < 3600 && second % period < period / 2)
        });
        assert!((2..=6).contains(&sent.len()), "every {period} s: {sent:?}");
        assert_eq!(sent[sent.len() - 1], ["problem.ended web"]);
    }
}

#[test]
fn a_second_outage_is_told_although_a_warning_has_lasted_in_between() {
    let told = |is_down: fn(u64) -> bool| {
        let critical_only = Selection { severity: Severity::Critical, ..EVERYTHING };
        let severity = |second| if is_down(second) { Severity::Critical } else { Severity::Warning };
        messages(critical_only, &mut Ledger::default(), 3600, |second, _| vec![problem("", "web", severity(second))])
    };
    assert_eq!(told(|second| !(100..3000).contains(&second)), [["problem.began web"]; 2]);
    assert_eq!(told(|second| second % 200 < 100), [["problem.began web"]; 2], "it flaps");
}

#[test]
fn a_mass_failure_gives_a_few_messages_that_count_all() {
    let mut ledger = Ledger::default();
    let spreading = |second: u64, _: &mut State| {
        (0..1000.min(20 * second)).map(|name| problem("", name, Severity::Critical)).collect()
    };
    let sent = messages(EVERYTHING, &mut ledger, 120, spreading);
    assert!(sent.len() < 10, "{}", sent.len());
    assert_eq!(sent.concat().len() + ledger.omitted, 1000);
}

#[test]
fn only_the_selected_stacks_and_severities_are_told() {
    let selection = Selection { stacks: [Stack::DEFAULT].into(), severity: Severity::Critical, ..EVERYTHING };
    let problems = vec![
        problem("", "wanted", Severity::Critical),
        problem("", "mild", Severity::Warning),
        problem("other", "foreign", Severity::Critical),
        Problem { object_kind: "node".to_owned(), ..problem("", "edge", Severity::Critical) },
    ];
    assert_eq!(messages(selection, &mut Ledger::default(), 60, |_, _| problems.clone()), [["problem.began wanted"]]);
}

#[test]
fn a_job_that_keeps_failing_is_told_once_and_so_is_a_rollback() {
    let sent = messages(EVERYTHING, &mut Ledger::default(), 100, |second, state| {
        let kinds: &[&str] = match second {
            10 => &[DEPLOYMENT_FAILED, ROLLED_BACK],
            50 => &["job.succeeded"],
            _ => &[JOB_FAILED],
        };
        for kind in kinds {
            state.record(Event {
                revision: second + 1,
                kind: (*kind).to_owned(),
                id: "id".to_owned(),
                stack: Stack::DEFAULT,
                name: "app".to_owned(),
                message: String::new(),
                origin: Origin { actor: Actor::default(), at: Timestamp(0) },
            });
        }
        Vec::new()
    });
    assert_eq!(sent, [["job.failed app"], ["deployment.rolled_back app"], ["job.failed app"]]);
}

#[test]
fn a_stack_hears_of_its_data_and_its_images() {
    for (kind, stack, name) in
        [("volume", "shop", "db"), ("mount", "shop", "/srv@a"), ("image", "", "localhost/shop/web:1")]
    {
        let selection = Selection { stacks: ["shop".parse().expect("a stack")].into(), ..EVERYTHING };
        let problem = Problem { object_kind: kind.to_owned(), ..problem(stack, name, Severity::Critical) };
        assert_eq!(messages(selection, &mut Ledger::default(), 60, |_, _| vec![problem.clone()]).len(), 1, "{kind}");
    }
}

#[test]
fn a_problem_does_not_end_by_getting_worse() {
    for (first, worse) in [("disk_full", "node_down"), ("crash_loop", "service_degraded")] {
        let sent = messages(EVERYTHING, &mut Ledger::default(), 300, |second, _| {
            let kind = if second < 100 { first } else { worse };
            vec![Problem { id: kind.to_owned(), kind: kind.to_owned(), ..problem("", "a", Severity::Critical) }]
        });
        assert_eq!(sent.concat(), ["problem.began a"; 2]);
    }
}

#[test]
fn a_second_outage_is_told_while_the_end_of_the_first_is_held_back() {
    let sent = messages(EVERYTHING, &mut Ledger::default(), 60, |second, _| {
        // The first has its incident only after it was told.
        let incident = ["", "first", "", "second", "second", "second"][second as usize / 10].to_owned();
        Vec::from_iter(web_if(second / 10 != 2).pop().map(|problem| Problem { incident, ..problem }))
    });
    assert_eq!(sent, [["problem.began web"]; 2]);
}

#[test]
fn a_notifier_without_log_lines_gets_no_output_of_health_checks() {
    let message = "web has 0 of 1 containers ready (the command exited with code 1: no user (ada))".to_owned();
    let problems = vec![Problem { message, ..problem("", "web", Severity::Critical) }];
    let list = v1::ListProblemsResponse { problems, incomplete: false };
    let mut planner = NotificationPlanner::new(Selection { omits_log_lines: true, ..EVERYTHING });
    let mut ledger = Ledger::default();
    for second in [0, 2, 4] {
        planner.plan(&mut ledger, &list, &State::default(), Duration::from_secs(second), Timestamp(0));
    }
    // The open one is told again when it ends.
    for told in [&ledger.outbox[0], &ledger.open["web"]] {
        assert_eq!(told.message, "web has 0 of 1 containers ready (the command exited with code 1)");
    }
}
