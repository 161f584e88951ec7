//! `dfnode top`: redraws the overview and the first running download until the user quits.

use std::io::{IsTerminal as _, stdout};
use std::time::Duration;

use dfnode_cluster::commands::view::{ExplainDownload, ShowCluster};
use dfnode_view::downloads::State;
use dfnode_view::traffic::Traffic;
use rustix::termios::tcgetwinsize;
use tokio::time::sleep;

use super::keyboard::Keyboard;
use super::screen::{ScreenSection, screen};
use super::{download, line, overview, rate};
use crate::args::SteerArgs;
use crate::client::DaemonClient;
use crate::exit::{Exit, ExitError};
use crate::{print, signals};

const ENTER_SCREEN: &str = "\x1b[?1049h";
const LEAVE_SCREEN: &str = "\x1b[?1049l";
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(2);
/// The size of a terminal that reports none.
const DEFAULT_SIZE: (u16, u16) = (80, 24);
/// The steps of traffic that are drawn.
const STEPS: usize = 48;
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

pub(super) async fn run(args: &SteerArgs) -> Result<Exit, ExitError> {
    let steer = DaemonClient::of(args).await?;
    if args.json {
        return print::json(&steer.call(ShowCluster::default()).await?);
    }
    let first = Box::pin(page(&steer)).await?;
    if !stdout().is_terminal() || std::env::var_os("TERM").is_some_and(|kind| kind == "dumb") {
        return print::text(&first.0.iter().map(ScreenSection::text).collect::<String>());
    }
    let keyboard = Keyboard::of_stdin();
    let outcome = tokio::select! {
        // Poll the signals first, so that their handlers are installed before `watch` takes over the screen.
        biased;
        () = signals::shutdown_requested() => Ok(Exit::Ok),
        failed = Box::pin(watch(&steer, &keyboard, first)) => failed,
        () = keyboard.quit() => Ok(Exit::Ok),
    };
    print::text(LEAVE_SCREEN)?;
    outcome
}

async fn watch(
    steer: &DaemonClient,
    keyboard: &Keyboard,
    (mut parts, mut pause): (Vec<ScreenSection>, Duration),
) -> Result<Exit, ExitError> {
    print::text(ENTER_SCREEN)?;
    loop {
        let size = tcgetwinsize(stdout())
            .ok()
            .map(|size| (size.ws_col, size.ws_row));
        let size = size.filter(|(columns, rows)| *columns > 0 && *rows > 0);
        keyboard.take();
        print::text(&screen(
            &parts,
            keyboard.quit_key(),
            size.unwrap_or(DEFAULT_SIZE),
        ))?;
        sleep(pause).await;
        let gone = |failure: ExitError| {
            let why = format!("this host's node does not answer: {:#}", failure.error);
            (vec![ScreenSection::Prose(why)], RETRY)
        };
        (parts, pause) = Box::pin(page(steer)).await.unwrap_or_else(gone);
    }
}

/// The page, and how long it is good.
async fn page(steer: &DaemonClient) -> Result<(Vec<ScreenSection>, Duration), ExitError> {
    let cluster = steer.call(ShowCluster::default()).await?;
    let mut parts = vec![
        ScreenSection::Prose(overview::summary(&cluster)),
        ScreenSection::Table(history(&cluster.traffic)),
    ];
    if !cluster.downloads.is_empty() {
        parts.push(ScreenSection::Names(format!(
            "\n{}",
            download::list(&cluster.downloads)
        )));
    }
    if let Some(first) = cluster
        .downloads
        .first()
        .filter(|it| it.state == State::Running)
    {
        let name = first.subject.id.to_string();
        if let Ok(explained) = steer.call(ExplainDownload { name, host: None }).await {
            let (title, why) = (first.subject.title(), &explained.download.explanation);
            parts.push(ScreenSection::Prose(format!("\n{title}\n{why}\n")));
            parts.push(ScreenSection::Table(download::map(&explained)));
        }
    }
    Ok((parts, Duration::from_millis(cluster.asked.refresh_ms)))
}

/// Draws the last minutes of each origin, on one scale.
fn history(traffic: &Traffic) -> String {
    let mut text = String::new();
    let mut sources = traffic.from_source.clone();
    for (all, parent) in sources.iter_mut().zip(&traffic.from_parent) {
        *all = all.saturating_sub(*parent);
    }
    let origins = [
        ("peers", &traffic.from_peers),
        ("sources", &sources),
        ("parent", &traffic.from_parent),
    ];
    let origins = origins.map(|(name, steps)| (name, &steps[steps.len().saturating_sub(STEPS)..]));
    let peak = |steps: &[u64]| steps.iter().copied().max().unwrap_or(0);
    let peaks = origins.map(|(_, steps)| peak(steps));
    let (scale, rows) = (u128::from(peak(&peaks)), 2 + usize::from(peaks[2] > 0));
    for (name, steps) in origins.into_iter().take(rows).filter(|_| scale > 0) {
        let bar = |bytes: &u64| {
            BARS[usize::try_from((u128::from(*bytes) * 8).div_ceil(scale)).unwrap_or(0)]
        };
        let bars: String = steps.iter().map(bar).collect();
        let peak = rate(peak(steps) / traffic.step_seconds.max(1));
        line(&mut text, name, format!("{bars} up to {peak}"));
    }
    text
}
