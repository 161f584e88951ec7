//! Fetches and prints the node's list of problems.

use std::fmt::Write as _;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_cluster::commands::view::ListProblems;
use dfnode_cluster::problems::of_warning;
use dfnode_node::Warning;
use dfnode_node::get::{Role, Status};
use dfnode_view::counted;
use dfnode_view::problems::{Problem, ProblemKind, Severity};
use indicatif::HumanDuration;

use crate::client::Steer;
use crate::data_dir::DataDir;
use crate::exit::{Exit, Failure};
use crate::print;

/// The problems of the node in `data_dir`. An older release and the node of a download have only their `warnings`.
pub(crate) async fn of_host(
    data_dir: &DataDir,
    status: &Status,
    warnings: &[Warning],
) -> Vec<Problem> {
    let steer = Steer {
        data_dir: data_dir.clone(),
        key: None,
        is_json: false,
    };
    if status.role == Role::Daemon
        && let Ok(problems) = Box::pin(steer.call(ListProblems {})).await
    {
        return problems;
    }
    warnings
        .iter()
        .map(|it| of_warning(it, status.peers > 0).into())
        .collect()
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
pub(crate) fn exit(printed: Result<Exit, Failure>, has_failed: bool) -> Result<Exit, Failure> {
    match printed {
        Err(failure) if !print::is_broken_pipe(&failure) => Err(failure),
        _ if has_failed => Ok(Exit::Other),
        _ => Ok(Exit::Ok),
    }
}
