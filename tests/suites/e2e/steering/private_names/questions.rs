//! Everything that a user can ask a node, as lines of a script. Commands and routes come from the program's own tables.

use std::fs;
use std::process::Command;

use dfnode_node::ops::own_rows;
use dfnode_tests::binary::dfnode_path;
use serde_json::Value;

/// The arguments with which commands run. `TASK` and `JOB` stand for each private one's id, and `zq7` is a
/// guess at a name. A command without a row runs without arguments, and fails the test if it takes any.
const ARGUMENTS: &[(&str, &[&str])] = &[
    ("access grant", &["bob --role viewer"]),
    ("access new-key", &["key"]),
    ("access revoke", &["bob"]),
    ("access show-key", &["key"]),
    (
        "apply",
        &["--dry-run $(echo {} >wishes.json; echo wishes.json)"],
    ),
    ("block", &["", "source.test"]),
    ("completions", &["bash"]),
    ("config set", &["--cluster max-age=1s"]),
    ("config unset", &["--cluster max-age"]),
    // It serves a kubelet, and never ends.
    ("csi", &[]),
    // It starts a cluster of its own, and never ends.
    ("demo", &[]),
    ("exec", &["-- curl -sS -o /dev/null $S/open-file"]),
    // Alice downloads the same bytes under a private name.
    (
        "get",
        &[
            "hf://acme/open-model/slow -o out --timeout 500ms",
            "hf://acme/open-model/broken -o out",
        ],
    ),
    ("has", &["JOB"]),
    ("jobs", &["", "JOB"]),
    (
        "ls",
        &[
            "",
            "zq7",
            "--within source.test/open-image:base",
            "--within hf://acme/open-model",
        ],
    ),
    ("man", &["pages"]),
    ("pin", &["$S/open-file"]),
    ("preheat", &["$S/open-file"]),
    ("rm", &["TASK", "--cluster $S/open-file"]),
    ("setup", &["docker"]),
    ("share", &["/etc/hosts"]),
    ("shares", &[""]),
    ("unblock", &["source.test"]),
    ("unpin", &["$S/open-file"]),
    ("unshare", &["dfnode://name/zq7"]),
    ("why", &["zq7", "open", "TASK"]),
];

pub(super) const PAGE: &str = "127.0.0.1:65002";

/// Each command that has a man page, also with `--all` and `--json` if it takes them.
pub(super) fn commands() -> Vec<String> {
    let (pages, mut lines) = (tempfile::tempdir().unwrap(), Vec::new());
    let written = Command::new(dfnode_path())
        .arg("man")
        .arg(pages.path())
        .status();
    assert!(written.unwrap().success());
    for page in fs::read_dir(pages.path()).unwrap() {
        let text = fs::read_to_string(page.unwrap().path())
            .unwrap()
            .replace(r"\-", "-");
        let (_, rest) = text.split_once(".SH SYNOPSIS\n\\fBdfnode").unwrap();
        let (name, usage) = rest.lines().next().unwrap().split_once(r"\fR").unwrap();
        if usage.contains("subcommands") {
            continue;
        }
        let name = name.trim();
        let row = ARGUMENTS.iter().find(|(known, _)| *known == name);
        let takes_arguments = usage.contains(r"\fI") || usage.contains('<');
        assert!(
            row.is_some() || !takes_arguments,
            "give `{name}` a row in ARGUMENTS"
        );
        // `rm --all` would remove what the later questions look at.
        let takes =
            |flag: &str| usage.contains(&format!(r"{flag}\fR")) && (name, flag) != ("rm", "--all");
        for flags in ["", "--json", "--all", "--all --json"] {
            if flags.split_whitespace().all(takes) {
                let all = row.map_or(&[""][..], |(_, all)| all);
                lines.extend(
                    all.iter()
                        .map(|words| format!("dfnode {name} {flags} {words}")),
                );
            }
        }
    }
    for (name, all) in ARGUMENTS {
        let is_run = lines
            .iter()
            .any(|line| line.starts_with(&format!("dfnode {name} ")));
        assert!(is_run || all.is_empty(), "`{name}` has no man page");
    }
    lines.sort();
    lines
}

/// Each method of each route in the API's description, and the console's page.
pub(super) fn routes(openapi: &Value) -> Vec<String> {
    let paths = openapi["paths"].as_object().unwrap();
    let own = own_rows().into_iter().filter_map(|row| Some(row.route?.1));
    let undescribed: Vec<_> = own.filter(|path| !paths.contains_key(*path)).collect();
    assert_eq!(undescribed, ["/", "/console/{*file}"]);
    let mut lines = vec![format!("curl -sSi {PAGE}/")];
    for (path, methods) in paths {
        let steps = path.split('/').map(|step| {
            if step.starts_with('{') {
                "{zq7,open,$IDS}"
            } else {
                step
            }
        });
        let path = steps.collect::<Vec<_>>().join("/");
        let queries = if path.contains('{') {
            ""
        } else {
            "{,?search=zq7,?newest=100,?limit=1,?limit=100}"
        };
        for method in methods.as_object().unwrap().keys() {
            let method = method.to_uppercase();
            lines.push(format!("curl -sSi -X {method} \"{PAGE}{path}{queries}\""));
        }
    }
    lines
}
