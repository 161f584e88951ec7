//! `dfnode has`.

use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_cluster::jobs::{Has, HasReply};
use dfnode_content::Target;
use dfnode_content::image::StoredLogin;
use tokio::time::sleep;

use super::logins::with_advice;
use crate::args::SteerArgs;
use crate::client::Steer;
use crate::exit::{Exit, Failure};
use crate::{get, print};

/// The pauses between the questions of `--wait`.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

pub(super) async fn command(
    name: String,
    waits: bool,
    common: &SteerArgs,
) -> Result<Exit, Failure> {
    let target: Target = name.parse().map_err(Failure::usage)?;
    let shown = name
        .parse()
        .map_or_else(|_| target.to_string(), |id: u32| format!("job {id}"));
    let located = match target.url() {
        Some(url) => get::prepare::locate(url).await,
        None => None,
    };
    let name = located.map_or(name, String::from);
    let (mut login, mut said, mut attempt) = (None, String::new(), 0_u32);
    let reply = loop {
        let why = match ask(&name, &mut login, common).await {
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
        if !reply.has && matches!(target, Target::File(_)) && stderr().is_terminal() {
            print::note("a download with --tag does not count, although `dfnode ls` lists it");
        }
    }
    Ok(if reply.has { Exit::Ok } else { Exit::NotFound })
}

/// `found` keeps the user's login, because finding it may run a helper.
async fn ask(
    name: &str,
    found: &mut Option<StoredLogin>,
    common: &SteerArgs,
) -> Result<HasReply, Failure> {
    let (steer, none) = (Steer::of(common).await?, StoredLogin::default());
    let stored = match name.parse() {
        Ok(Target::Image(image)) if steer.check_trust().is_ok() => match found {
            Some(stored) => &*stored,
            None => &*found.insert(StoredLogin::find(&image).await),
        },
        Ok(_) | Err(_) => &none,
    };
    let (name, login) = (name.to_owned(), stored.login.clone());
    let reply = steer.call(Has { name, login }).await;
    reply.map_err(|failure| with_advice(failure, stored))
}
