//! All hosts download one file, at once or with staggered starts.
//!
//! Times are compared with a lower bound for any protocol. The bound uses the payload rate that one curl reaches on the
//! same links just before, without loss or delay.
//!
//! **Simultaneous starts.** The source must send the file once, the slowest host must receive it once, it must cross
//! the trunk (if any) once, and all senders together must deliver it to all hosts: max{F/us, F/dmin, F/t, N·F/(us+Σu)}.
//! Links are full duplex and equal, so Σu = N·u and dmin = u. The measured time runs from the first start to the last
//! finish.
//!
//! **Staggered starts** (`--spread`). The bound is max{F/us, F/dmin, F/t}, and the slowest host is timed from its own
//! start. The fourth term does not apply, because a late host finds many peers that already have the file.
//!
//! **Slow hosts** (`--slow`). Each group is compared with the bound that it would have alone, so slow hosts do not
//! count in the others' N, Σu or dmin. Their uploads make no difference, because among equal links the fourth term is
//! below the second. The slow hosts' bound is max{F/us, F/d, F/t}, with a tenth of d. One group can help the other beat
//! its bound only if starts are staggered and the source or the trunk is slower than a slow host.

mod bound;
mod loss;
mod plan;

use std::path::PathBuf;
use std::process::{self, Command};
use std::time::{Duration, Instant};

use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::{half_noise, noise, sha256, sha256_of};
use dfnode_tests::lab::{Counters, Finished, Host, Job, Lab, Usage, run_all};
use dfnode_tests::servers::origin::Origin;

pub(crate) use self::bound::Capacities;
pub(crate) use self::plan::Plan;
use crate::figures::{Report, float, length, median};
use crate::memory::{Memory, prepare_transfer};
use crate::torrent;

/// The memory that a host needs apart from its files; libtorrent needs the most.
const HOST_BYTES: u64 = 128 * 1024 * 1024;

/// The setup of one run.
pub(crate) struct Crowd<'run> {
    lab: &'run Lab,
    plan: &'run Plan,
    starts: Vec<Duration>,
    origin: Origin,
    bytes: u64,
    digest: String,
}

/// The counters before a contender began.
pub(crate) struct Before {
    /// The counters of the source's link.
    link: Counters,
    /// The counters of the trunk, if there is one.
    trunk: Option<Counters>,
}

/// A contender's results in one run.
pub(crate) struct Figures {
    /// The longest time of a host with a normal link, in seconds.
    seconds: f64,
    /// The longest time of a host with a slow link, in seconds.
    slow_seconds: Option<f64>,
    /// Copies that left the source as bodies, when its log can tell.
    copies_logged: Option<f64>,
    /// Copies that left the source by its link's counter, with all headers.
    copies_on_link: f64,
    /// Copies that came into the second zone by the trunk's counter, with all headers and control traffic.
    copies_on_trunk: Option<f64>,
    /// Processor seconds of all hosts, for each GiB that reached a host.
    cpu_per_gib: f64,
    /// The biggest process, in MiB.
    peak_rss_mib: f64,
}

/// The bounds of one run, in seconds.
#[derive(Clone, Copy)]
struct Bounds {
    /// The bound for hosts with a normal link.
    fast: f64,
    /// The bound for hosts with a slow link.
    slow: f64,
}

/// A column's title and the function that computes its value.
type Column = (&'static str, fn(&Figures, Bounds) -> Option<f64>);

/// The columns for `plan`.
fn columns(plan: &Plan) -> Vec<Column> {
    let mut columns: Vec<Column> = vec![
        ("last finisher s", |figures, _| Some(figures.seconds)),
        ("x bound", |figures, bounds| {
            Some(figures.seconds / bounds.fast)
        }),
    ];
    if plan.slow > 0 {
        columns.push(("slow ones s", |figures, _| figures.slow_seconds));
        columns.push(("slow ones x bound", |figures, bounds| {
            Some(figures.slow_seconds? / bounds.slow)
        }));
    }
    columns.push(("copies (log)", |figures, _| figures.copies_logged));
    columns.push(("copies (link)", |figures, _| Some(figures.copies_on_link)));
    if plan.trunk_mbit.is_some() {
        columns.push(("copies (trunk)", |figures, _| figures.copies_on_trunk));
    }
    columns.push(("CPU s/GiB", |figures, _| Some(figures.cpu_per_gib)));
    columns.push(("peak RSS MiB", |figures, _| Some(figures.peak_rss_mib)));
    columns
}

/// Selects `SCHED_BATCH` for this thread and everything that it starts.
///
/// Otherwise each packet for one host preempts another host, which does not happen between real hosts. Sixteen nodes on
/// two processors take 8 % less time with it.
fn use_batch_scheduling() {
    let me = process::id().to_string();
    let status = Command::new("chrt")
        .args(["--batch", "--pid", "0", &me])
        .status();
    if !status.is_ok_and(|status| status.success()) {
        eprintln!(
            "chrt (util-linux) does not work here: hosts that share processors interrupt each other"
        );
    }
}

/// Runs the contenders in alternation, so that drift in the machine's speed affects all equally.
pub(crate) fn measure(plan: &Plan) -> Report {
    if !plan.no_batch {
        use_batch_scheduling();
    }
    // Each host writes a cache and an output.
    let _memory = Memory::warm(plan.hosts as u64 * (2 * plan.file.0 + HOST_BYTES));
    let python = torrent::python();
    if python.is_none() {
        eprintln!("SKIPPED libtorrent: no python3 here can import it");
    }
    let (mut all_bounds, mut rates) = (Vec::new(), Vec::new());
    let mut found: Vec<(&str, Vec<(Figures, Bounds)>)> = Vec::new();
    for run in 0..plan.runs {
        let lab = plan.layout().build();
        for host in lab.hosts().iter().chain([lab.source()]) {
            lab.carry(host, plan.mtu);
        }
        plan.network.select_tcp(&lab);
        let crowd = Crowd::gather(&lab, plan, u64::from(run));
        let rate = crowd.rate_before_loss();
        let _relay = plan.network.begin_delay(&lab);
        let bounds = bounds(plan, &lab, rate);
        eprintln!(
            "run {}: one curl reaches {:.1} Mbit, so the bound is {:.2} s",
            run + 1,
            rate * 8e-6,
            bounds.fast
        );
        all_bounds.push(bounds);
        rates.push(rate);
        for name in plan.only.iter().map(String::as_str) {
            let figures = match (name, python) {
                ("dfnode", _) => crowd.dfnode(&[]),
                ("uncompressed", _) => crowd.dfnode(&["--no-compression"]),
                ("curl", _) => crowd.curl(),
                (_, Some(python)) => torrent::measure(&crowd, python),
                (_, None) => continue,
            };
            eprintln!(
                "run {}: {name} {:.2} s, {:.3} x bound, {:.3} copies",
                run + 1,
                figures.seconds,
                figures.seconds / bounds.fast,
                figures.copies_logged.unwrap_or(figures.copies_on_link)
            );
            match found.iter_mut().find(|(known, _)| *known == name) {
                Some((_, list)) => list.push((figures, bounds)),
                None => found.push((name, vec![(figures, bounds)])),
            }
        }
    }
    let columns = columns(plan);
    let names: Vec<_> = columns.iter().map(|(name, _)| *name).collect();
    let mut report = Report::new(plan.title(), &names);
    report.fact("payload rate of one curl, Mbit", median(rates) * 8e-6);
    let middle = |pick: fn(&Bounds) -> f64| median(all_bounds.iter().map(pick).collect::<Vec<_>>());
    report.fact("bound, s", middle(|bounds| bounds.fast));
    if plan.slow > 0 {
        report.fact("bound of the slow ones, s", middle(|bounds| bounds.slow));
    }
    let curl = found.iter().find(|(name, _)| *name == "curl");
    for (name, list) in &found {
        let ratios = list.iter().map(|(own, bounds)| own.seconds / bounds.fast);
        report.fact(&format!("{name}, worst x bound"), ratios.reduce(f64::max));
        if let Some((_, curl)) = curl.filter(|_| *name != "curl") {
            let runs = list.iter().zip(curl);
            let ratios = runs.map(|((own, _), (curl, _))| own.seconds / curl.seconds);
            let worst = ratios.clone().reduce(f64::max);
            report.fact(&format!("{name} / curl"), median(ratios.collect()));
            report.fact(&format!("{name} / curl, worst"), worst);
        }
        let cells = columns.iter().map(|(_, pick)| {
            let values: Option<Vec<f64>> = list
                .iter()
                .map(|(figures, bounds)| pick(figures, *bounds))
                .collect();
            values.map(median)
        });
        report.row(name, cells.collect());
    }
    report
}

/// The bounds, when one curl reaches `rate` bytes per second from the source to a host that is not slow, in the
/// source's zone.
fn bounds(plan: &Plan, lab: &Lab, rate: f64) -> Bounds {
    let per_mbit = rate / f64::from(plan.mbit.min(plan.source_mbit));
    let capacities = |hosts: &[Host], mbit: u32| Capacities {
        file: float(plan.file.0),
        source: per_mbit * f64::from(plan.source_mbit),
        host: per_mbit * f64::from(mbit),
        trunk: match plan.trunk_mbit {
            Some(trunk) if hosts.iter().any(|host| host.zone() != lab.source().zone()) => {
                per_mbit * f64::from(trunk)
            }
            Some(_) | None => f64::INFINITY,
        },
    };
    let (fast, slow) = lab.hosts().split_at(plan.fast());
    let judged = capacities(fast, plan.mbit);
    Bounds {
        fast: if plan.spread.is_zero() {
            judged.crowd_secs(float(fast.len() as u64))
        } else {
            judged.own_secs()
        },
        slow: capacities(slow, plan.slow_mbit()).own_secs(),
    }
}

impl<'run> Crowd<'run> {
    fn gather(lab: &'run Lab, plan: &'run Plan, seed: u64) -> Self {
        let make = if plan.compressible { half_noise } else { noise };
        let content = make(seed, length(plan.file));
        let origin = Origin::start(lab.source());
        origin.publish("file", &content);
        Self {
            lab,
            plan,
            starts: plan.starts(),
            origin,
            bytes: plan.file.0,
            digest: sha256(&content),
        }
    }

    /// The lab it runs on.
    pub(crate) fn lab(&self) -> &'run Lab {
        self.lab
    }

    /// When each host starts, in the hosts' order, counted from the first start.
    pub(crate) fn starts(&self) -> &[Duration] {
        &self.starts
    }

    /// The web server with the file.
    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Notes the counters before a contender begins.
    pub(crate) fn begin(&self) -> Before {
        prepare_transfer(
            &self.origin.file("file"),
            self.plan.hosts as u64 * self.bytes,
        );
        self.origin.forget();
        Before {
            link: self.lab.source().counters(),
            trunk: self.lab.trunk(),
        }
    }

    /// Sums up, and checks that every output is right. `times` are the hosts', in seconds: each from its own start if
    /// starts are spread, else all from the first start.
    pub(crate) fn figures(
        &self,
        times: &[f64],
        usages: &[Usage],
        outputs: &[PathBuf],
        before: &Before,
        logged: bool,
    ) -> Figures {
        let sent = self.lab.source().counters().since(before.link).sent_bytes;
        let trunk = self.lab.trunk().zip(before.trunk);
        let crossed = trunk.map(|(now, before)| now.since(before).received_bytes);
        for output in outputs {
            assert_eq!(
                sha256_of(output).as_ref(),
                Some(&self.digest),
                "{}",
                output.display()
            );
            std::fs::remove_file(output).unwrap();
        }
        let delivered_gib = float(self.bytes) * float(outputs.len() as u64) / float(1 << 30);
        let cpu: f64 = usages.iter().map(|usage| usage.cpu.as_secs_f64()).sum();
        let peak = usages
            .iter()
            .map(|usage| usage.peak_rss_bytes)
            .max()
            .unwrap_or_default();
        eprintln!("  each host, s: {times:.2?}");
        let (fast, slow) = times.split_at(self.plan.fast());
        Figures {
            seconds: slowest(fast).unwrap(),
            slow_seconds: slowest(slow),
            copies_logged: logged
                .then(|| float(self.origin.copies("file").body_bytes) / float(self.bytes)),
            copies_on_link: float(sent) / float(self.bytes),
            copies_on_trunk: crossed.map(|bytes| float(bytes) / float(self.bytes)),
            cpu_per_gib: cpu / delivered_gib,
            peak_rss_mib: float(peak) / float(1 << 20),
        }
    }

    fn curl_job(&self, host: &Host) -> Job {
        let mut command = host.command("curl");
        command.args(["-sS", "--fail", "-w", "%{speed_download}", "-o"]);
        command
            .arg(host.dir().join("curled"))
            .arg(self.origin.url("file"));
        Job::new(command).within(torrent::TIMEOUT)
    }

    /// Measures the payload rate of one curl in bytes per second, then enables packet loss if requested.
    fn rate_before_loss(&self) -> f64 {
        let lossy = self.plan.loss > 0.0;
        if lossy {
            loss::disable_gso(self.lab);
        }
        let done = self.curl_job(&self.lab.hosts()[0]).run();
        if lossy {
            loss::begin(self.lab, self.plan.loss);
        }
        done.expect_success("curl");
        std::fs::remove_file(self.lab.hosts()[0].dir().join("curled")).unwrap();
        done.stdout.parse().unwrap()
    }

    /// The hosts' times, in seconds, as [`Crowd::figures`] wants them; panics when one failed.
    fn times(&self, all: &[Finished]) -> Vec<f64> {
        for done in all {
            done.expect_success("download");
        }
        let first: Instant = all.iter().map(|done| done.started).min().unwrap();
        let spread = !self.plan.spread.is_zero();
        let time = |done: &Finished| done.ended - if spread { done.started } else { first };
        all.iter().map(|done| time(done).as_secs_f64()).collect()
    }

    fn curl(&self) -> Figures {
        let before = self.begin();
        let hosts = self.lab.hosts().iter().zip(&self.starts);
        let jobs = hosts.map(|(host, start)| self.curl_job(host).after(*start));
        let all = run_all(jobs.collect());
        let outputs: Vec<_> = self
            .lab
            .hosts()
            .iter()
            .map(|host| host.dir().join("curled"))
            .collect();
        let usages: Vec<_> = all.iter().map(|done| done.usage).collect();
        self.figures(&self.times(&all), &usages, &outputs, &before, true)
    }

    /// Starts nodes with empty caches and these `flags`.
    fn start_nodes(&self, flags: &[&str]) -> Cluster<'run> {
        let run = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let mut cluster = Cluster::prepare(
            self.lab,
            &Options {
                run,
                ..Options::default()
            },
        );
        for place in 0..self.plan.hosts {
            let node = cluster.node_mut(place);
            let _absent_at_first = std::fs::remove_dir_all(node.data());
            if let Some(program) = self
                .plan
                .other_program
                .as_ref()
                .filter(|_| place < self.plan.other_hosts)
            {
                node.set_program(program);
            }
        }
        cluster.start_all();
        cluster
    }

    fn dfnode(&self, flags: &[&str]) -> Figures {
        let cluster = self.start_nodes(flags);
        let before = self.begin();
        let used: Vec<_> = cluster.nodes().iter().map(Node::usage).collect();
        let output = |host: &Host| host.dir().join("got");
        let url = self.origin.url("file");
        let jobs = cluster.nodes().iter().zip(&self.starts);
        let jobs = jobs.map(|(node, start)| {
            node.get(&url, &output(node.host()))
                .after(*start)
                .within(torrent::TIMEOUT)
        });
        let all = run_all(jobs.collect());
        let mut usages: Vec<_> = all.iter().map(|done| done.usage).collect();
        for (node, earlier) in cluster.nodes().iter().zip(used) {
            let now = node.usage();
            usages.push(Usage {
                cpu: now.cpu.saturating_sub(earlier.cpu),
                ..now
            });
        }
        let outputs: Vec<_> = self.lab.hosts().iter().map(output).collect();
        self.figures(&self.times(&all), &usages, &outputs, &before, true)
    }
}

fn slowest(times: &[f64]) -> Option<f64> {
    times.iter().copied().reduce(f64::max)
}
