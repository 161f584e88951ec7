//! Shows which content went past the cluster in the proxy, and why.

use std::collections::BTreeMap;

use dfnode_proxy::Unshared;
use dfnode_view::problems::{Problem, ProblemKind};

use super::report::{Check, count, list};

/// One line for each reason.
pub(super) fn check(unshared: &[Unshared]) -> Vec<Check> {
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for one in unshared.iter().filter(|one| one.count > 0) {
        by_reason
            .entry((&one.reason, &one.why))
            .or_default()
            .push(one);
    }
    let lines = by_reason.into_iter().map(|((reason, why), all)| {
        let number: u64 = all.iter().map(|one| one.count).sum();
        let requests = count(usize::try_from(number).unwrap_or(usize::MAX), "request");
        let hosts = list(all.iter().map(|one| &one.host)).unwrap_or_default();
        let what =
            format!("not shared since the start ({reason}): {requests} to {hosts}, because {why}");
        Check::note("sharing", what)
    });
    lines.collect()
}

/// The remedy for a problem of this host whose usual remedy is to run `doctor`. `install` installs the authority.
pub(super) fn remedy(problem: &Problem, install: &str) -> Option<String> {
    matches!(
        problem.kind,
        ProblemKind::Bypass | ProblemKind::UnsharedPulls
    )
    .then(|| {
        let step = step_for(&problem.problem, install);
        // In a pod, the usual remedy goes on to name the chart's values.
        match problem.remedy.split_once("; ") {
            Some((_, chart)) => format!("{step}; {chart}"),
            None => step,
        }
    })
}

/// A problem has its cause only in words.
fn step_for(problem: &str, install: &str) -> String {
    let own_bundle = "start a client that has its own certificate bundle with `dfnode exec`, or with the variables of `dfnode env`";
    if problem.contains("although the system does") {
        format!("restart the engine; {own_bundle}")
    } else if problem.contains("a client does not trust") {
        format!("for an engine, {install}; {own_bundle}")
    } else if problem.contains("ca install") {
        install.to_owned()
    } else {
        "remove the cause that this page names, then pull or download again".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lack_of_trust_asks_for_the_authority() {
        for (problem, expected) in [
            ("run `sudo dfnode ca install`", [true, false]),
            ("a client does not trust it", [true, true]),
            (
                "a client does not trust it, although the system does",
                [false, true],
            ),
            ("the request has an `If-` header", [false, false]),
        ] {
            let step = step_for(problem, "INSTALL");
            let named = ["INSTALL", "dfnode exec"].map(|words| step.contains(words));
            assert_eq!(named, expected, "{step}");
        }
    }
}
