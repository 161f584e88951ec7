//! Renders the chart with Helm.

use std::path::PathBuf;
use std::process::Command;

use dfnode_testkit::skip::skip_unless_ci;
use dfnode_tests::binary::tools_folder;
use dfnode_tests::lab::Job;
use serde_json::Value;

pub(super) const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The tools that `.ci/chart-tools` installs.
pub(super) struct Helm {
    python: PathBuf,
    helm: PathBuf,
}

impl Helm {
    /// Reports the test as skipped if the tools are missing.
    pub(super) fn find() -> Option<Self> {
        let [python, helm] =
            ["chart/bin/python", "kubernetes/bin/helm"].map(|tool| tools_folder().join(tool));
        if !python.exists() || !helm.exists() {
            skip_unless_ci("needs the tools that .ci/chart-tools installs");
            return None;
        }
        Some(Self { python, helm })
    }

    /// Renders the release `dfnode` in the namespace `p2p`, or returns Helm's message.
    pub(super) fn render(&self, values: &Value) -> Result<Release, String> {
        self.run(values, &[])
    }

    /// Also lints the chart and validates its objects.
    pub(super) fn check(&self, values: &Value) -> Release {
        self.run(values, &["--check"]).unwrap()
    }

    /// Like [`render`](Self::render), with further flags of Helm.
    pub(super) fn run(&self, values: &Value, flags: &[&str]) -> Result<Release, String> {
        let mut command = Command::new(&self.python);
        command.current_dir(REPOSITORY);
        command.arg("tests/suites/e2e/install/chart/render.py");
        command.arg(&self.helm).arg("charts/dfnode");
        command.arg(values.to_string()).args(flags);
        let done = Job::new(command).run();
        match done.code {
            Some(0) => serde_json::from_str(&done.stdout)
                .map(Release)
                .map_err(|error| error.to_string()),
            _ => Err(done.stderr),
        }
    }
}

/// Kubernetes objects.
#[derive(Debug, PartialEq)]
pub(super) struct Release(pub(super) Vec<Value>);

impl Release {
    /// Returns the first object of that kind, or null.
    pub(super) fn object(&self, kind: &str) -> &Value {
        let found = self.0.iter().find(|object| object["kind"] == kind);
        found.unwrap_or(&Value::Null)
    }

    pub(super) fn pod(&self) -> &Value {
        &self.object("DaemonSet")["spec"]["template"]
    }

    /// Returns the value of one of the node's variables, or null.
    pub(super) fn variable(&self, name: &str) -> &Value {
        let mut all = items(&self.pod()["spec"]["containers"][0]["env"]);
        let found = all.find(|variable| variable["name"] == name);
        found.map_or(&Value::Null, |variable| &variable["value"])
    }
}

/// The items of a list that may be absent.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Whether `object` has all labels of `selector`.
pub(super) fn selects(selector: &Value, object: &Value) -> bool {
    let mut wanted = selector.as_object().unwrap().iter();
    wanted.all(|(name, value)| object["metadata"]["labels"][name] == *value)
}
