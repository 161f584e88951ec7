//! Fetches and prints the node's list of problems.

use std::fmt::Write as _;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_cluster::commands::WithKey;
use dfnode_cluster::commands::view::ListProblems;
use dfnode_cluster::warning_findings::{of_warning, platform};
use dfnode_node::Warning;
use dfnode_node::control::Client;
use dfnode_node::get::{Role, Status};
use dfnode_node::ops::OpErrorKind;
use dfnode_view::counted;
use dfnode_view::problems::{Finding, Problem, ProblemKind, Severity};
use indicatif::HumanDuration;

use crate::exit::{Exit, ExitError};
use crate::find_node::DataDir;
use crate::print;

/// The problems of the node in `data_dir`. An older release and the node of a download have only their `warnings`.
pub(crate) async fn of_host(
    data_dir: &DataDir,
    status: &Status,
    warnings: &[Warning],
) -> Vec<Problem> {
    let mut found: Vec<_> = warnings
        .iter()
        .map(|it| of_warning(it, status.peers > 0))
        .collect();
    if status.role == Role::Daemon {
        match Box::pin(ask(data_dir)).await {
            Ok(Some(problems)) => return problems,
            Ok(None) => {}
            Err(error) => found.insert(
                0,
                Finding {
                    severity: Some(Severity::Error),
                    ..Finding::saying(
                        ProblemKind::Warning,
                        format!("the node cannot list its problems: {error:#}"),
                        platform(),
                    )
                },
            ),
        }
    }
    found.into_iter().map(Problem::from).collect()
}

/// Returns `None` if the node is too old.
async fn ask(data_dir: &DataDir) -> anyhow::Result<Option<Vec<Problem>>> {
    let request = WithKey {
        key: None,
        command: ListProblems {},
    };
    let mut client = Client::connect(&data_dir.socket()).await?;
    match client.call(&request).await? {
        Err(error) if error.kind == OpErrorKind::TooOld => Ok(None),
        reply => Ok(Some(reply??)),
    }
}

/// The line `health`, and two lines for each problem.
pub(crate) fn text(problems: &[Problem]) -> String {
    let mut text = match problems.len() {
        0 => "health     ok\n".to_owned(),
        count => format!("health     {}\n", counted(count as u64, "problem")),
    };
    for problem in problems {
        let topic = if problem.severity == Severity::Error {
            "ERROR"
        } else {
            "warning"
        };
        let _ = write!(text, "{topic:<10} {}", problem.problem);
        if let (ProblemKind::HostDown, Some(began)) = (problem.kind, problem.since_unix_ms) {
            let age = Duration::from_millis(unix_millis().saturating_sub(began));
            let _ = write!(text, ", for {}", HumanDuration(age));
        }
        let _ = writeln!(text, "\n           fix: {}", problem.remedy);
    }
    text
}

/// The exit code of a command that has `printed` its page. A closed pipe must not turn a failed check into success.
pub(crate) fn exit(printed: Result<Exit, ExitError>, has_failed: bool) -> Result<Exit, ExitError> {
    match printed {
        Err(failure) if !print::is_broken_pipe(&failure) => Err(failure),
        _ if has_failed => Ok(Exit::Other),
        _ => Ok(Exit::Ok),
    }
}
