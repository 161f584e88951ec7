//! The cluster that several histories share.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use dfnode_tests::wait::wait_until;
use tokio::time::Instant;

use super::story::{HOSTS, LEAP, Outage, Round};
use crate::fixture::{Cluster, Node};
use crate::outages::kept::SETTINGS;

const QUIET: Duration = Duration::from_secs(2);

pub(super) struct World {
    pub(super) cluster: Cluster,
    program: Option<PathBuf>,
}

impl World {
    pub(super) fn start() -> Self {
        let world = Self {
            cluster: Cluster::prepare(&[SETTINGS; HOSTS]),
            program: env::var_os("DFNODE_ACCESS_PROGRAM").map(PathBuf::from),
        };
        for node in &world.cluster.nodes {
            world.start_daemon(node);
        }
        world.wait_for_hosts();
        world
    }

    /// Returns the round as it has happened.
    pub(super) fn begin_outage(&self, mut round: Round) -> Round {
        match round.outage {
            Outage::Hangup => self.cluster.source.hub.switch_off(),
            Outage::Status(status) => self.cluster.source.hub.fail_with(status),
        }
        if self.program.is_some() {
            round.leaps = 0;
        }
        for node in &self.cluster.nodes {
            node.set_clock((LEAP * round.leaps).as_secs().try_into().unwrap());
        }
        for (node, restarts) in self.cluster.nodes.iter().zip(round.restarts) {
            if restarts {
                node.stop();
                self.start_daemon(node);
                self.wait_for_hosts();
            }
        }
        round
    }

    /// Waits until the daemons have stopped asking about repositories in the background, which nothing else shows.
    pub(super) fn wait_until_quiet(&self, repositories: &[&str]) {
        let began = Instant::now();
        wait_until("the last request to the hub", || {
            let answers = repositories
                .iter()
                .flat_map(|it| self.cluster.source.hub.answers(it));
            answers.map(|it| it.at).fold(began, Instant::max).elapsed() > QUIET
        });
    }

    fn start_daemon(&self, node: &Node) {
        match &self.program {
            Some(program) => node.start_release(program),
            None => node.start(),
        }
    }

    fn wait_for_hosts(&self) {
        for node in &self.cluster.nodes {
            node.wait_for_hosts(HOSTS);
        }
    }
}
