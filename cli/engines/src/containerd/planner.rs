//! The plan for one containerd, while it is being made.

use std::path::PathBuf;

use super::config::{Config, File};
use super::installation::Installation;
use crate::engine::Mode;
use crate::finding::Finding;
use crate::plan::{AffectedPulls, Change, Plan, PlanInput};

pub(super) struct Planner<'a> {
    pub(super) context: &'a PlanInput<'a>,
    pub(super) installation: &'a Installation,
    pub(super) config: Config,
    pub(super) plan: Plan,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        context: &'a PlanInput<'a>,
        installation: &'a Installation,
        mode: Mode,
    ) -> Result<Self, Finding> {
        let config = Config::load(&context.host, installation)?;
        let owner = installation
            .distribution
            .map_or_default(|name| format!(" of {name}"));
        let mut plan = Plan::new(&format!("containerd{owner}"), mode);
        plan.has_cri = config.has_cri();
        let socket = config.socket().filter(|path| path.starts_with('/'));
        plan.socket = Some(socket.map_or_else(|| installation.socket.clone(), PathBuf::from));
        Ok(Self {
            context,
            installation,
            config,
            plan,
        })
    }

    pub(super) fn generated_remedy(&self) -> Option<String> {
        let Installation {
            generated_from,
            restart,
            ..
        } = self.installation;
        let (source, url) = (generated_from.as_ref()?, self.context.url());
        Some(format!(
            "make {url} the first endpoint of the mirror \"*\" and of every other mirror in {source}, then: {restart}"
        ))
    }

    pub(super) fn change(&mut self, file: File, problem: String, excerpt: String) {
        if let Some(remedy) = self.generated_remedy() {
            return self.plan.lacks(AffectedPulls::All, problem, remedy);
        }
        let change = Change {
            text: file.document.to_string(),
            path: file.path,
            scope: AffectedPulls::All,
            problem,
            excerpt,
        };
        self.plan.needs(&self.context.host, change);
    }
}
