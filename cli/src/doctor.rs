//! `dfnode doctor`: checks this host's node, its cluster and its container engines.
//!
//! The node measures ([`dfnode_node::checkup`]), and the modules here turn the measurements into lines of the page.
//! What the node notices without a test comes from its list of problems.

mod bypasses;
mod clock;
mod cluster;
mod disk;
mod engines;
mod exec_sharing;
mod kernel;
mod key;
mod layers;
mod node;
mod proxy_ca;
mod pulls;
mod reachability;
mod report;

use std::path::Path;

use dfnode_view::problems::ProblemKind;
use serde_json::{Value, json};

use self::node::ExaminedNode;
use self::report::Check;
use crate::args::DoctorArgs;
use crate::exit::{Exit, ExitError};
use crate::{print, problems};

/// Prints the page. The exit code is 1 if any check fails.
pub(crate) async fn command(args: &DoctorArgs) -> Result<Exit, ExitError> {
    if args.all {
        let (mut checks, problems) = Box::pin(pulls::of_all_hosts(args)).await?;
        checks.extend(problems.iter().map(Check::of));
        return show(args, &checks, json!({ "problems": problems }));
    }
    let root = args.root.as_deref().filter(|root| *root != Path::new("/"));
    if let Some(root) = root.filter(|root| !root.is_dir()) {
        return Err(ExitError::usage(format!(
            "--root: {} is not a folder",
            root.display()
        )));
    }
    let (subject, mut checks) = ExaminedNode::find(args).await;
    let mut paths = Vec::new();
    if let Some((status, checkup)) = &subject.running {
        paths = reachability::all(status, checkup);
        checks.extend(cluster::check(checkup));
        checks.extend(reachability::check(&paths));
        checks.extend(kernel::check(checkup));
    }
    checks.extend(key::check(&subject));
    checks.extend((!subject.has(ProblemKind::WrongClock)).then(|| clock::check(subject.checkup())));
    checks.extend(disk::check(&subject));
    checks.extend(disk::beside_kubelet(&subject, root));
    let reports = engines::find(&subject, args, root);
    let needs_trust = root.is_none() && engines::need_trust(&reports, args);
    let has_client = reports.iter().any(|report| report.runs_with_proxy);
    checks.extend(proxy_ca::check(&subject, needs_trust, has_client));
    checks.extend(subject.pulls.as_ref().and_then(pulls::of_this_host));
    checks.extend(layers::check(&subject.layers, &reports));
    checks.extend(exec_sharing::check(&subject));
    checks.extend(bypasses::check(&subject.unshared));
    checks.extend(engines::check(&subject, args, &reports, root).await);
    let install = proxy_ca::install_step(&subject);
    // Another host's death does not fail the check of this one.
    checks.extend(subject.problems.iter().map(|it| {
        Check::of(it)
            .with_remedy(bypasses::remedy(it, &install))
            .mild_if(it.kind == ProblemKind::HostDown)
    }));
    show(
        args,
        &checks,
        json!({ "paths": paths, "problems": subject.problems }),
    )
}

/// Prints the checks. In JSON they are added to `object`.
fn show(args: &DoctorArgs, checks: &[Check], mut object: Value) -> Result<Exit, ExitError> {
    let is_healthy = !checks.iter().any(Check::is_failure);
    let printed = if args.json {
        (object["ok"], object["checks"]) = (json!(is_healthy), json!(checks));
        print::json(&object)
    } else {
        print::text(&report::render(checks, report::Style::of_stdout()))
    };
    problems::exit(printed, !is_healthy)
}
