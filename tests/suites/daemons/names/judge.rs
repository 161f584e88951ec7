//! Judges what callers get by the promise alone:
//!
//! 1. While the source answers, a caller gets the version that it names. A folder with enough files comes in packs.
//! 2. Otherwise a caller fails, or gets all its files of one version that the source once named.
//! 3. That version is not older than the pin. A rollback makes a version new.
//! 4. A caller does not fail if a job within its reach has its files, or if it has loaded them on that host. It gets
//!    that version or a later one. Only a pin keeps a folder's file that a download replaces.
//! 5. Hosts that know the same give the same.
//! 6. `has` agrees with the download: after a yes it succeeds, with the version that `has` named, and then `has` says yes.
//! 7. `get` does not replace the files of its last output with older ones.
//!
//! Hosts tell each other in the background what they have, so rules 4 to 6 must hold only after [`PATIENCE`].

use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::content::Part;
use super::ledger::Ledger;
use super::story::{Call, Client, HOSTS, Kind};
use super::world::{Answer, Verdict, World, eventually};

const PATIENCE: Duration = Duration::from_secs(5);

struct Outcome {
    call: Call,
    answer: Answer,
    /// How it breaks rule 4 or 6.
    complaint: Option<String>,
}

/// Judges a call while the source answers.
pub(super) fn load(world: &World, ledger: &Ledger, call: Call, output: &str) -> Verdict {
    let mut named = call.part.of(&ledger.named[ledger.now()].files);
    if world.kind == Kind::Tag && call.part != Part::All {
        named.clear();
    }
    let node = &world.cluster.nodes[call.host];
    let is_packed = world.has_packs && call.part == Part::All && node.needs_packs();
    match world.call(call, output)? {
        Ok(files) if files == named => {
            if is_packed && world.cluster.nodes[call.host].packs() < 2 {
                return Err(format!("no packs: {call:?} got its files one by one"));
            }
            Ok(())
        }
        other => Err(format!("not the source's version: {call:?} got {other:?}")),
    }
}

/// Judges every host while the source is down. Returns the number of answers that were due by rule 4.
pub(super) fn outage(world: &World, ledger: &Ledger, part: Part) -> Verdict<usize> {
    let mut calls = Vec::new();
    for host in (0..HOSTS).filter(|it| ledger.is_running(*it)) {
        for &client in world.kind.clients() {
            calls.push(Call {
                host,
                client,
                part: Part::All,
            });
            if client == Client::Get {
                calls.push(Call { host, client, part });
            }
        }
    }
    let judge_calls = || {
        let outcomes: Verdict<Vec<_>> = thread::scope(|scope| {
            let mut callers = Vec::new();
            for &call in &calls {
                callers.push(scope.spawn(move || ask(world, ledger, call)));
            }
            callers.into_iter().map(|it| it.join().unwrap()).collect()
        });
        let outcomes = outcomes?;
        let complaint = outcomes.iter().find_map(|it| it.complaint.clone());
        Ok(complaint.or_else(|| disagreement(ledger, &outcomes)))
    };
    // Most calls wait for their retries at the source, so all run side by side.
    thread::scope(|scope| {
        let overwriting = scope.spawn(|| overwrite(world, ledger));
        eventually(PATIENCE, judge_calls)?;
        overwriting.join().unwrap()
    })?;
    Ok(calls.iter().filter_map(|call| ledger.due(*call)).count())
}

fn ask(world: &World, ledger: &Ledger, call: Call) -> Verdict<Outcome> {
    let asks_has = call.part == Part::All
        && call.client == world.kind.clients()[0]
        && !ledger.had_filtered_job;
    let before = if asks_has {
        has(world, call.host)?
    } else {
        Value::Null
    };
    let answer = world.call(call, &world.output(call.host))?;
    let got = move_of(ledger, call, &answer)?;
    let mut complaint = None;
    if let Some(due) = ledger.due(call)
        && got < Some(due)
    {
        complaint = Some(format!(
            "not served: move {due} was due, but {call:?} got {answer:?}"
        ));
    } else if before["has"] == true {
        let is_same = |got: usize| match (&ledger.named[got].id, before["version"].as_str()) {
            (Some(id), Some(said)) => id == said,
            _ => true,
        };
        if !got.is_some_and(is_same) {
            complaint = Some(format!(
                "`has` disagrees: it said {before}, but {call:?} got {answer:?}"
            ));
        }
    } else if asks_has && got.is_some() {
        let after = has(world, call.host)?;
        if after["has"] != true {
            complaint = Some(format!(
                "`has` disagrees: {call:?} got {answer:?}, but then it said {after}"
            ));
        }
    }
    Ok(Outcome {
        call,
        answer,
        complaint,
    })
}

fn has(world: &World, host: usize) -> Verdict<Value> {
    let done = world.run(host, &format!("has {} --json", world.name()))?;
    Ok(serde_json::from_str(&done.stdout).unwrap_or_default())
}

/// Applies rules 2 and 3.
fn move_of(ledger: &Ledger, call: Call, answer: &Answer) -> Verdict<Option<usize>> {
    let Ok(files) = answer else { return Ok(None) };
    let got = ledger.last_move_of(call.part, files);
    if got.is_none() {
        return Err(format!("no whole version: {call:?} got {files:?}"));
    }
    let mut least = ledger.pinned(call);
    if ledger.away != Some(call.host) {
        least = least.max(ledger.pins.first().map(|oldest| oldest.at));
    }
    if got < least {
        return Err(format!("older than the pin: {call:?} got {files:?}"));
    }
    Ok(got)
}

fn disagreement(ledger: &Ledger, outcomes: &[Outcome]) -> Option<String> {
    for Outcome { call, answer, .. } in outcomes {
        for other in outcomes {
            let Call { host, client, part } = other.call;
            if client == call.client
                && part == call.part
                && ledger.know_the_same(*call, host)
                && answer.as_ref().ok() != other.answer.as_ref().ok()
            {
                return Some(format!(
                    "hosts disagree: {call:?} got {answer:?}, but host-{host} {:?}",
                    other.answer
                ));
            }
        }
    }
    None
}

/// Asks for all files in the output of the last `get`.
fn overwrite(world: &World, ledger: &Ledger) -> Verdict {
    let mut loads = ledger.loads.iter();
    let Some(last) =
        loads.rfind(|it| it.call.client == Client::Get && ledger.is_running(it.call.host))
    else {
        return Ok(());
    };
    let call = Call {
        part: Part::All,
        ..last.call
    };
    let _may_refuse = world.call(call, &last.output)?;
    let files = world.files_in(call.host, &last.output)?;
    let since = &ledger.named[last.at..];
    for path in last.call.part.of(&since[0].files).keys() {
        if !since.iter().any(|it| it.files.get(path) == files.get(path)) {
            return Err(format!(
                "overwritten: {call:?} has left {files:?} in an output of move {}",
                last.at
            ));
        }
    }
    Ok(())
}
