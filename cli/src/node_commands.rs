//! `dfnode status`, `peers`, `tasks` and `rm`.
//!
//! If a web URL is not cached, `rm` also tries the other ways to escape it, such as `a%2Bb` for `a+b`. `get` does not,
//! because a server may treat those as different files.

mod removal;
pub(crate) mod table;
pub(crate) mod view;

use std::path::Path;

use anyhow::anyhow;
use dfnode_cluster::commands::removal::{NEEDS_FILE, url_of_task};
use dfnode_content::Target;
use dfnode_node::control::Client;
use dfnode_node::get::{TaskName, TaskView};
use dfnode_node::json;
use dfnode_node::ops::{CountFiles, ListTasksAfter, ShowParentBytes};
use dfnode_proxy::{ShowPulls, ShowTools};
use dfnode_source::pack::is_pack;
use dfnode_tracker::TaskId;
use dfnode_view::problems::Severity;

use self::removal::Removal;
use crate::args::{DataDirArgs, NodeCommandArgs, RmArgs, SteerArgs};
use crate::client::{DaemonClient, node};
use crate::exit::{Exit, ExitError};
use crate::get::request::preparer::RequestPreparer;
use crate::value_parsers::RemoveTarget;
use crate::{print, problems};

const DOCKER_SOCKET: &str = "/run/docker.sock";

/// `dfnode status`.
pub(crate) async fn status(args: &SteerArgs, is_check: bool) -> Result<Exit, ExitError> {
    let (data_dir, mut client) = node(&args.data_dir).await?;
    let status = client.status().await?;
    let warnings = client.warnings().await?;
    // An older node does not know this question.
    let (_, mut client) = node(&args.data_dir).await?;
    let from_parent = client
        .call(&ShowParentBytes)
        .await
        .map_or(0, Result::unwrap_or_default);
    let files = count_files(&args.data_dir).await;
    let files = files.unwrap_or_else(|| status.tasks.into());
    let problems = problems::of_host(&data_dir, &status, &warnings).await;
    let health = Severity::of(&problems);
    let printed = if args.json {
        let mut object = json::status(&status, &warnings, data_dir.folder());
        if from_parent > 0 {
            object["from_parent"] = serde_json::json!(from_parent);
        }
        object["files"] = serde_json::json!(files);
        object["health"] = serde_json::json!(health);
        object["problems"] = serde_json::json!(problems);
        print::json(&object)
    } else {
        let mut text = view::status_text(&status, files, from_parent, &data_dir);
        text.extend(Box::pin(unused_proxy(&mut client)).await);
        print::text(&(text + &problems::text(&problems)))
    };
    problems::exit(printed, is_check && health == Severity::Error)
}

/// The number of files of which the node has something. An older node does not know this question, and hangs up.
async fn count_files(data_dir: &DataDirArgs) -> Option<u64> {
    let (_, mut client) = node(data_dir).await.ok()?;
    client.call(&CountFiles).await.ok()?.ok()
}

/// A line for a host whose proxy is ready for its running docker, but has seen no pull. That need not be a problem.
async fn unused_proxy(client: &mut Client) -> Option<String> {
    Path::new(DOCKER_SOCKET).exists().then_some(())?;
    let seen = client.call(&ShowPulls::default()).await.ok()?.ok()?;
    let tools = client.call(&ShowTools::default()).await.ok()?.ok()?;
    let is_unused = tools.authority.is_some() && seen.pulls.is_empty() && seen.unshared.is_empty();
    is_unused.then(|| {
        format!(
            "pulls      none shared yet; dockerd itself must run with HTTPS_PROXY=http://{}, or with the node as its mirror; if it does, the node may need --cacert for the registry\n",
            tools.proxy
        )
    })
}

/// `dfnode peers`.
pub(crate) async fn peers(args: &NodeCommandArgs) -> Result<Exit, ExitError> {
    let (_, mut client) = node(&args.data_dir).await?;
    let peers = client.peers().await?;
    if args.json {
        return print::json(&peers.iter().map(json::peer).collect::<Vec<_>>());
    }
    let hosts =
        crate::view::all_hosts(&DaemonClient::of_anybody(&args.data_dir, None).await?).await;
    print::text(&view::peers_text(&peers, &hosts))
}

/// `dfnode tasks`.
pub(crate) async fn tasks(args: &NodeCommandArgs) -> Result<Exit, ExitError> {
    let tasks = all_tasks(&args.data_dir).await?;
    if args.json {
        return print::json(&json::tasks(&tasks));
    }
    print::text(&view::tasks_text(&tasks))
}

/// Gets the tasks page by page, which spares the node's memory.
async fn all_tasks(data_dir: &DataDirArgs) -> Result<Vec<TaskView>, ExitError> {
    let (_, mut client) = node(data_dir).await?;
    let mut tasks = Vec::<TaskView>::new();
    loop {
        let last = tasks.last().map(|view| view.task);
        match client.call(&ListTasksAfter(last)).await? {
            Ok(page) if page.is_empty() => return Ok(tasks),
            Ok(page) => tasks.extend(page),
            // An older node has no pages, and has hung up.
            Err(_) => return Ok(node(data_dir).await?.1.tasks().await?),
        }
    }
}

/// `dfnode rm`.
pub(crate) async fn remove(args: RmArgs) -> Result<Exit, ExitError> {
    let removal = match &args.what {
        None => {
            let mut tasks = all_tasks(&args.data_dir).await?;
            // Packs go first, because removing one of their files would make new tasks of the others.
            tasks.sort_by_cached_key(|view| !view.url.split('?').next().is_some_and(is_pack));
            return removal::remove_all(&args.data_dir, ids(&tasks), args.json).await;
        }
        Some(RemoveTarget::Id(id)) => {
            let task = find_task(&ids(&all_tasks(&args.data_dir).await?), id)?;
            Box::pin(removal::remove_task(&args, TaskName::Id(task))).await?
        }
        Some(RemoveTarget::Named(target)) => remove_in_any_spelling(&args, target).await?,
    };
    if args.json {
        return print::json(&removal.json()).and_then(|_| removal.exit());
    }
    if let Some(RemoveTarget::Named(target)) = &args.what
        && let Some(meaning) = removal.meaning(target)
    {
        print::note(meaning);
    }
    print::line(removal.text())?;
    removal.exit()
}

/// Removes the first spelling of `target` that matches. If none does, the outcome is that of the user's own.
async fn remove_in_any_spelling(args: &RmArgs, target: &Target) -> Result<Removal, ExitError> {
    let is_final = |outcome: &Result<Removal, ExitError>| match outcome {
        Ok(removal) => removal.has_matched(),
        Err(failure) => failure.exit != Exit::NotFound,
    };
    let first = Box::pin(remove_named(args, target)).await;
    if !is_final(&first) {
        for other in &target.spellings()[1..] {
            let outcome = Box::pin(remove_named(args, other)).await;
            if is_final(&outcome) {
                return outcome;
            }
        }
    }
    first
}

async fn remove_named(args: &RmArgs, target: &Target) -> Result<Removal, ExitError> {
    let is_selected = args.filter.is_some() || !args.tag.is_empty();
    let Some(url) = url_of_task(target) else {
        if is_selected {
            return Err(ExitError::usage(NEEDS_FILE));
        }
        return removal::remove_target(args, target).await;
    };
    // `ls` prints an ellipsis for a query.
    let is_exact = is_selected || url.query().is_some_and(|it| it != "%E2%80%A6");
    // A web server's folder has the URL of its index page.
    if !is_exact
        && url.as_str().ends_with('/')
        && all_tasks(&args.data_dir)
            .await?
            .iter()
            .all(|it| it.url != url.as_str())
    {
        return removal::remove_target(args, target).await;
    }
    let what = TaskName::Url {
        url: Box::pin(RequestPreparer::default().locate(url)).await?,
        filter: args.filter.iter().flat_map(|it| it.0.clone()).collect(),
        tag: args.tag.clone(),
    };
    match removal::remove_task(args, what).await {
        // The URL alone does not name a copy that has a tag, a query or headers.
        Err(absent) if absent.exit == Exit::NotFound && !is_exact && !url.path().ends_with('/') => {
            removal::remove_here(args, target.key(), target)
                .await?
                .ok_or(absent)
        }
        outcome => outcome,
    }
}

fn ids(tasks: &[TaskView]) -> Vec<TaskId> {
    tasks.iter().map(|view| view.task).collect()
}

/// Finds the only task whose id starts with `id`.
fn find_task(tasks: &[TaskId], id: &str) -> Result<TaskId, ExitError> {
    let mut found = tasks
        .iter()
        .copied()
        .filter(|task| task.to_string().starts_with(id));
    match (found.next(), found.next()) {
        (Some(task), None) => Ok(task),
        (None, _) => {
            let what = format!(
                "no cached file or download on this host has the id {id}; `dfnode tasks` lists the ids"
            );
            Err(ExitError::new(Exit::NotFound, anyhow!(what)))
        }
        (Some(_), Some(_)) => Err(ExitError::usage(format!(
            "several ids begin with {id}; `dfnode tasks --json` shows the full ids"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_found_by_id_prefix() {
        let task = |first: u8, last: u8| {
            let mut bytes = [7; 32];
            (bytes[0], bytes[31]) = (first, last);
            TaskId::from_bytes(bytes)
        };
        let tasks = [task(1, 1), task(2, 1), task(2, 2)];
        let found = |id: &str| find_task(&tasks, id).map_err(|failure| failure.exit);
        assert_eq!(found(&tasks[0].short()), Ok(tasks[0]));
        assert_eq!(found(&tasks[2].short()), Err(Exit::Usage));
        assert_eq!(found(&tasks[2].to_string()), Ok(tasks[2]));
        assert_eq!(found("ffffffffff"), Err(Exit::NotFound));
    }
}
