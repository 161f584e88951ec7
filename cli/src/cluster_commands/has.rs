//! `dfnode has`.

use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_cluster::jobs::{Has, HasReply};
use dfnode_content::Target;
use dfnode_content::image::LoginSearchResult;
use tokio::time::sleep;

use super::logins::with_advice;
use crate::args::SteerArgs;
use crate::client::DaemonClient;
use crate::exit::{Exit, ExitError};
use crate::{get, print};

/// The pauses between the questions of `--wait`.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Once it knows a version, the node asks its source only for every so many of them, because of its rate limit.
const QUESTIONS_PER_PROBE: u32 = 15;

pub(super) async fn command(
    name: String,
    waits: bool,
    common: &SteerArgs,
) -> Result<Exit, ExitError> {
    let target: Target = name.parse().map_err(ExitError::usage)?;
    let shown = name
        .parse()
        .map_or_else(|_| target.to_string(), |id: u32| format!("job {id}"));
    let located = match target.url() {
        Some(url) => get::request::for_jobs::locate(url).await,
        None => None,
    };
    let name = located.map_or(name, String::from);
    if matches!(target, Target::Image(_))
        && let Ok(steer) = DaemonClient::of(common).await
    {
        super::share::warn_of_namesakes(&steer, &[&name]).await;
    }
    let (mut login, mut said, mut attempt) = (None, String::new(), 0_u32);
    let mut knows_version = false;
    let reply = loop {
        let is_offline = knows_version && !attempt.is_multiple_of(QUESTIONS_PER_PROBE);
        let asked = Box::pin(ask(&name, &mut login, is_offline, common)).await;
        knows_version = asked.as_ref().is_ok_and(|it| it.version.is_some());
        let why = match asked {
            Ok(reply) if reply.has || !waits => break reply,
            Err(failure) if !waits || matches!(failure.exit, Exit::Usage | Exit::Cluster) => {
                return Err(failure);
            }
            Ok(_) => format!("waiting until this host has all of {shown}"),
            Err(failure) => format!("{:#}; waiting", failure.error),
        };
        if why != said {
            print::note(&why);
            said = why;
        }
        sleep(PAUSES.delay(attempt)).await;
        attempt = attempt.saturating_add(1);
    };
    if common.json {
        print::json(&reply)?;
    } else {
        print::line(if reply.has { "yes" } else { "no" })?;
        if let (Some(meaning), Some(_)) = (&reply.meaning, &reply.passed_over) {
            print::note(meaning);
        }
        if !reply.has && matches!(target, Target::File(_)) && stderr().is_terminal() {
            print::note(
                "a download with --tag does not count, nor does a private file that you may not see; after a restart of the node, read such a file again",
            );
        }
    }
    Ok(if reply.has { Exit::Ok } else { Exit::NotFound })
}

/// `found` keeps the user's login, because finding it may run a helper.
async fn ask(
    name: &str,
    found: &mut Option<LoginSearchResult>,
    is_offline: bool,
    common: &SteerArgs,
) -> Result<HasReply, ExitError> {
    let (steer, none) = (
        DaemonClient::of(common).await?,
        LoginSearchResult::default(),
    );
    let stored = match name.parse() {
        Ok(Target::Image(image)) if steer.check_trust().is_ok() => match found {
            Some(stored) => &*stored,
            None => &*found.insert(LoginSearchResult::find(&image).await),
        },
        Ok(_) | Err(_) => &none,
    };
    Box::pin(get::request::for_jobs::try_login(&steer, Some(name))).await;
    let (name, login) = (name.to_owned(), stored.login.clone());
    let reply = steer
        .call(Has {
            name,
            login,
            is_offline,
        })
        .await;
    reply.map_err(|failure| with_advice(failure, stored))
}
