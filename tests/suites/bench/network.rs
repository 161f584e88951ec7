//! The options for a network's queues, congestion control and delay.

use std::fmt;
use std::time::Duration;

use dfnode_tests::lab::{Job, Lab, Process, Shape};
use humantime::{format_duration, parse_duration};

/// The properties of all links, apart from their rates.
#[derive(clap::Args)]
pub(crate) struct Network {
    /// The depth of each link's queue, as time at its rate.
    #[arg(long, value_name = "TIME", default_value = "30ms", value_parser = parse_duration)]
    queue: Duration,
    /// The congestion control of TCP.
    #[arg(long, default_value = "cubic", value_parser = ["cubic", "bbr"])]
    tcp: String,
    /// Add this to the round trip between any two hosts, the source included. Needs python3.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) delay: Option<Duration>,
}

impl Network {
    /// A link of that rate.
    pub(crate) const fn link(&self, mbit: u32) -> Shape {
        Shape::Queued(mbit, self.queue)
    }

    /// Selects the congestion control. A server that already listens keeps its own.
    pub(crate) fn select_tcp(&self, lab: &Lab) {
        for host in lab.hosts().iter().chain([lab.source()]) {
            host.set_congestion_control(&self.tcp);
        }
    }

    /// Begins the delay, if there is one. The lab needs the returned relay from then on.
    pub(crate) fn begin_delay(&self, lab: &Lab) -> Option<Process> {
        let (round_trip, all) = (self.delay?, || lab.hosts().iter().chain([lab.source()]));
        // On a long path Linux sends frames of two segments, and relaying those would take a whole processor.
        for host in all() {
            let mut sysctl = host.command("sh");
            sysctl.args(["-c", "echo 16 > /proc/sys/net/ipv4/tcp_min_tso_segs"]);
            Job::new(sysctl).run().expect_success("sysctl");
        }
        Some(lab.delay(all(), round_trip / 2))
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, queues of {}", self.tcp, format_duration(self.queue))?;
        if let Some(delay) = self.delay {
            write!(f, ", round trips of {}", format_duration(delay))?;
        }
        Ok(())
    }
}
