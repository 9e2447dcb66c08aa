//! The web UI in Chromium. The checks are in ui/tests; `UI_ASSETS` names a directory to test instead of the embedded pages.

use warren_tests::{run_scenario, tool};

fn check(nodes: usize, script: &str) {
    assert!(run_scenario(nodes, script, &[]).success(), "ui/tests/{script} failed");
}

#[test]
fn a_link_opens_one_session_and_empty_pages_say_what_fills_them() {
    check(1, "empty.ts");
}

#[test]
fn pages_show_what_the_kernel_sees_and_outlive_the_leader() {
    check(3, "in-use.ts");
}

#[test]
fn remote_operators_act_by_role_and_markup_stays_text() {
    check(1, "operators.ts");
}

#[test]
fn a_team_reads_settings_rolls_back_stacks_runs_jobs_and_drains_by_role() {
    check(1, "team.ts");
}

#[test]
fn a_sleeping_service_and_its_changes_are_shown() {
    check(1, "scaling.ts");
}

#[test]
fn each_screen_shows_an_outage_and_two_clicks_undo_it() {
    check(1, "outage.ts");
}

#[test]
fn an_alarm_on_a_phone_leads_through_single_sign_on_to_the_undo() {
    check(1, "sign-in.ts");
}

#[test]
fn a_team_signs_in_with_gitea() {
    assert!(run_scenario(1, "gitea.ts", &[tool("gitea-1.25.5/gitea").display().to_string()]).success());
}

#[test]
fn a_shared_session_is_confined_and_outlives_the_leader() {
    check(3, "shared.ts");
}

#[test]
fn pages_work_with_a_thousand_services() {
    check(1, "thousand.ts");
}

#[test]
fn every_page_is_accessible_in_each_theme_and_width() {
    check(3, "appearance.ts");
}
