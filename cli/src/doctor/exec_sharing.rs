//! Checks what `dfnode exec` would share, and shows what it has shared for this user.

use dfnode_proxy::{ToolsView, Usage};

use super::node::ExaminedNode;
use super::report::{Check, list};
use crate::exec::{summary, variables};

const TOPIC: &str = "tools";

pub(super) fn check(subject: &ExaminedNode) -> Vec<Check> {
    let Some((view, usage)) = &subject.tools else {
        return Vec::new();
    };
    let mut checks = vec![match variables::obstacle(view) {
        Some(why) => Check::note(
            TOPIC,
            format!("`dfnode exec` shares nothing, because {why}"),
        ),
        None => Check::ok(TOPIC, format!("`dfnode exec` shares {}", offer(view))),
    }];
    let others = variables::other_hubs(view).into_iter();
    checks.extend(others.map(|(_, why)| Check::note(TOPIC, why)));
    let has_tls = |endpoint: &str| endpoint.starts_with("https:");
    let needs_authority = view.packages || view.stores.iter().any(|it| has_tls(&it.endpoint));
    if needs_authority && view.authority.is_none() {
        checks.push(Check::fail(
            TOPIC,
            "the node has no certificate authority, so it shares no store or package over https",
            "see why in the node's log, and restart the node",
        ));
    }
    let keyless = view.stores.iter().filter(|store| store.keys.is_empty());
    checks.extend(list(keyless.map(|store| &store.endpoint)).map(|stores| {
        let what = format!(
            "the node has no key for {stores}, so most S3 clients share nothing; add a [source.NAME] for each bucket"
        );
        Check::note(TOPIC, what)
    }));
    // The lines about the authority and about sharing name these causes for as long as they last.
    let mut usage = usage.clone();
    usage
        .passed
        .retain(|row| !matches!(&*row.reason, "no-authority" | "distrust"));
    if usage != Usage::default() {
        let mut lines = summary::lines(&usage).into_iter();
        let first = lines.next().unwrap_or_default();
        checks.push(Check::ok(
            TOPIC,
            format!("for this user since the start: {first}"),
        ));
        checks.extend(lines.map(|line| Check::note(TOPIC, line)));
    }
    checks
}

fn offer(view: &ToolsView) -> String {
    let stores = view.stores.iter().map(|store| &store.endpoint);
    let servers: Vec<_> = [&view.hub, &view.modelscope]
        .into_iter()
        .chain(stores)
        .cloned()
        .collect();
    let packages = if view.packages { ", and packages" } else { "" };
    format!("the files of {}{packages}", servers.join(", "))
}
