//! `warren problems`

use warren_proto::v1;

use crate::{
    client::ClientArguments,
    error::Error,
    options::filter::ListArguments,
    output::{self, say},
};

pub(crate) async fn run(list: ListArguments, client: &ClientArguments) -> Result<(), Error> {
    let request = v1::ListProblemsRequest { stack: client.given_stack().map(ToString::to_string).unwrap_or_default() };
    let listed = client.problems().await?.list_problems(request).await;
    let listed = listed?.into_inner();
    if listed.incomplete {
        output::warn("the leader is new, and has not heard from all members yet: problems may be missing");
    }
    let problems = list.apply(listed.problems)?;
    if output::print_structured(list.format(), &problems)? {
        return Ok(());
    }
    if problems.is_empty() {
        say!("no problems");
    } else {
        output::table(["SEVERITY", "SINCE", "PROBLEM"], problems.into_iter().flat_map(rows));
    }
    Ok(())
}

/// Returns the row of a problem, and below it those of its causes and its next step.
fn rows(problem: v1::Problem) -> impl Iterator<Item = [String; 3]> {
    let first = [problem.severity().word().to_owned(), output::ago(problem.since.as_ref()), problem.message];
    let details = problem.why.into_iter().chain([format!("next: {}", problem.next_step)]);
    [first].into_iter().chain(details.map(|line| [String::new(), String::new(), format!("  {line}")]))
}
