//! `dfnode get --watch`: brings each new version of a name to the output, and runs the user's command.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_cluster::shares::{FindShare, ShareVersion};
use dfnode_source::share::{DigestAddress, Target};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::sleep;
use url::Url;

use super::owner::FirstOwner;
use super::share_url::{SharePath, check_unambiguous, choose};
use super::{download, find};
use crate::args::GetArgs;
use crate::exit::{Exit, ExitError};
use crate::get::context::options;
use crate::interrupt::interrupted;
use crate::{print, signals};

/// The pauses after failures. A new version ends them.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

struct Watcher<'a> {
    args: &'a GetArgs,
    readings: &'a [SharePath],
    named: &'a SharePath,
    output: &'a Path,
    /// The version that the name meant last.
    seen: Option<DigestAddress>,
    /// The version in the output.
    delivered: Option<DigestAddress>,
    /// Set if only the first owner's versions are taken.
    guard: Option<FirstOwner>,
}

/// Follows `url`, which has these `readings`, until a signal comes.
pub(super) async fn run(
    args: &GetArgs,
    url: &Url,
    readings: &[SharePath],
    output: &Path,
) -> Result<Exit, ExitError> {
    let is_guarded = args.share.exec.is_some() && !args.share.any_owner;
    let mut watcher = Watcher {
        args,
        readings,
        named: &readings[0],
        output,
        seen: None,
        delivered: None,
        guard: is_guarded
            .then(|| FirstOwner::load(url, output))
            .transpose()?,
    };
    // A bind mount stays with the replaced file or folder. Changing that in place would show readers a mix of versions.
    watcher.note(&format!(
        "each version replaces {0}, so a container must mount the parent folder, and not {0} itself",
        output.display()
    ));
    let mut stop = Box::pin(signals::shutdown_requested());
    let (mut failures, mut is_settled, mut has_delivered) = (0, false, false);
    loop {
        let finding = async {
            if !has_delivered {
                watcher.named = choose(args, readings).await;
            }
            find(args, watcher.request(is_settled)).await
        };
        let found = tokio::select! {
            biased;
            () = &mut stop => return Ok(Exit::Ok),
            found = Box::pin(finding) => found,
        };
        let outcome = async { watcher.take(&found?).await }.await;
        is_settled = outcome.is_ok();
        has_delivered |= watcher.delivered.is_some();
        match outcome {
            Ok(()) => failures = 0,
            Err(failure) if failure.exit == Exit::Interrupted => return Ok(Exit::Ok),
            Err(failure) if failure.exit == Exit::Usage && !has_delivered => {
                return Err(failure);
            }
            Err(failure) => {
                print::warnings([format!("{:#}; still watching", failure.error)]);
                tokio::select! {
                    () = &mut stop => return Ok(Exit::Ok),
                    () = sleep(BACKOFF.delay(failures)) => failures += 1,
                    () = watcher.next_version() => failures = 0,
                }
            }
        }
    }
}

impl Watcher<'_> {
    /// Brings the first of `versions` to the output, unless it is there or has another owner.
    async fn take(&mut self, versions: &[ShareVersion]) -> Result<(), ExitError> {
        let Some(ShareVersion { address, owner, .. }) = versions.first() else {
            return Ok(());
        };
        let was_seen = self.seen.replace(*address) == Some(*address);
        let refusal = owner
            .as_ref()
            .and_then(|owner| self.guard.as_ref()?.refusal(owner));
        if owner.is_none() && self.guard.is_some() && !was_seen {
            print::warnings([
                "the daemon is too old to say who owns the name, so the command runs for any owner; upgrade the daemon",
            ]);
        }
        if refusal.is_some() || self.delivered == self.seen {
            print::warnings(refusal.filter(|_| !was_seen));
            return Ok(());
        }
        if self.delivered.is_none() {
            let checking = check_unambiguous(self.args, self.readings, self.named, owner.as_ref());
            tokio::select! {
                outcome = Box::pin(checking) => outcome?,
                () = signals::shutdown_requested() => return Err(interrupted()),
            }
        }
        let downloading = download(
            self.args,
            *address,
            &self.named.inside,
            versions,
            self.output.to_owned(),
        );
        // A newer version does not interrupt the first attempt. Otherwise no version would ever arrive if the name
        // changes faster than a download takes.
        tokio::select! {
            outcome = Box::pin(downloading) => outcome.map(drop)?,
            () = self.next_version(), if was_seen => {
                // The output may have been replaced at the last moment.
                self.delivered = None;
                return Ok(());
            }
        }
        self.delivered = self.seen;
        if let (Some(guard), Some(owner)) = (&mut self.guard, owner) {
            guard.remember(owner);
        }
        let url = self.named.share.url();
        let label = versions[0].label.as_ref();
        let label = label.map_or_default(|it| format!("@{it}"));
        self.note(&format!("{url}{label} has arrived as version {address}"));
        run_command(self.args, *address, self.output).await;
        Ok(())
    }

    fn note(&self, text: &str) {
        if !options(self.args).is_ok_and(|it| it.quiet == Some(true)) {
            print::note(text);
        }
    }

    /// The request for the newest version. If it `waits`, that is for another than the one that was seen last.
    fn request(&self, waits: bool) -> FindShare {
        if waits && let Target::Name(name) = &self.named.share {
            return FindShare::Watch(name.clone(), self.seen);
        }
        FindShare::Get(self.named.share.clone())
    }

    /// Waits until the name means another version than the one that was seen last.
    async fn next_version(&self) {
        loop {
            let request = self.request(true);
            let versions = Box::pin(find(self.args, request)).await.unwrap_or_default();
            if versions
                .first()
                .is_some_and(|it| Some(it.address) != self.seen)
            {
                return;
            }
            sleep(BACKOFF.delay(0)).await;
        }
    }
}

/// Runs the user's command until it ends or a signal comes. The version and its path reach it only as variables.
async fn run_command(args: &GetArgs, address: DigestAddress, output: &Path) {
    let Some(script) = &args.share.exec else {
        return;
    };
    let mut shell = tokio::process::Command::new("/bin/sh");
    shell
        .arg("-c")
        .arg(script)
        .stdin(Stdio::null())
        .process_group(0);
    shell.env("DFNODE_ADDRESS", address.to_string());
    shell.env("DFNODE_OUTPUT", output);
    let run = async {
        let mut child = shell.spawn()?;
        let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        tokio::select! {
            status = child.wait() => status.map(Some),
            () = signals::shutdown_requested() => {
                group.map(|group| kill_process_group(group, Signal::TERM)).transpose()?;
                Ok(None)
            }
        }
    };
    match run.await.map(|status| status.filter(|it| !it.success())) {
        Ok(None) => {}
        Ok(Some(status)) => print::warnings([format!("the command has failed, with {status}")]),
        Err(error) => print::warnings([format!("cannot run the command: {error}")]),
    }
}
