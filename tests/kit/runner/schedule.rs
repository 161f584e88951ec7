//! Starts tests as the processors have room, and at the end those that must run alone.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::options::Options;
use crate::process::Processes;
use crate::processors::{self, Processors, Ticks};
use crate::queue::Queue;
use crate::report::Report;
use crate::test::Test;

/// A test that runs for longer is named, so that the log shows which one hangs.
const LONG: Duration = Duration::from_mins(1);

/// Runs the tests as they arrive, until their sender is gone.
pub(crate) fn run(
    tests: &Receiver<Test>,
    options: &Options,
    report: &mut Report<'_>,
) -> io::Result<()> {
    let processes = Processes::new(options)?;
    let queue = Queue::new(processes.folder());
    let mut pass = Pass {
        processes: &processes,
        queue: &queue,
        options,
        report,
    };
    let postponed = pass.run(tests, Some(Processors::new(options.threads)))?;
    if !postponed.is_empty() {
        let turn = queue.wait_for_turn()?;
        turn.wait_until_alone()?;
        pass.run(&all_at_once(postponed), None)?;
    }
    Ok(())
}

pub(crate) fn all_at_once(tests: Vec<Test>) -> Receiver<Test> {
    let (sender, receiver) = mpsc::channel();
    for test in tests {
        let _ = sender.send(test);
    }
    receiver
}

struct Pass<'a, 'r> {
    processes: &'a Processes<'a>,
    queue: &'a Queue,
    options: &'a Options,
    report: &'a mut Report<'r>,
}

impl Pass<'_, '_> {
    /// Runs as many tests at once as `processors` allows, and returns those that want to run alone. Without
    /// `processors` each runs alone, and the caller has the queue's turn.
    fn run(
        &mut self,
        tests: &Receiver<Test>,
        mut processors: Option<Processors>,
    ) -> io::Result<Vec<Test>> {
        let (processes, is_alone) = (self.processes, processors.is_none());
        let (began, ticks) = (Instant::now(), Ticks::read());
        let (sender, ended) = mpsc::channel();
        let mut waiting = VecDeque::new();
        // When each running test began, until it is named as long.
        let mut running = BTreeMap::new();
        let key = |test: &Test| (test.name.clone(), test.program.clone());
        let mut postponed = Vec::new();
        thread::scope(|scope| -> io::Result<()> {
            while take_arrivals(tests, &mut waiting) || !waiting.is_empty() || !running.is_empty() {
                while !waiting.is_empty() {
                    let mut place = None;
                    if let Some(processors) = &mut processors {
                        let turn = self.queue.wait_for_turn()?;
                        // Every runner may have one test, or another's long tests would hold up its short ones.
                        if !processors.has_room(turn.running()) && !running.is_empty() {
                            break;
                        }
                        place = Some(turn.take_place()?);
                    } else if !running.is_empty() {
                        break;
                    }
                    let Some(test) = waiting.pop_front() else {
                        break;
                    };
                    running.insert(key(&test), Some(Instant::now()));
                    let sender = sender.clone();
                    scope.spawn(move || {
                        let ran = processes.run(&test, is_alone);
                        drop(place);
                        let _ = sender.send((test, ran));
                    });
                }
                if let Ok((test, (outcome, cost))) = ended.recv_timeout(processors::INTERVAL) {
                    running.remove(&key(&test));
                    if let Some(outcome) = outcome {
                        if !self.options.takes_left && outcome.may_be_for_root() {
                            self.queue.leave(&test)?;
                        }
                        self.report.add(test.name, outcome, &cost);
                    } else {
                        postponed.push(test);
                    }
                }
                for ((name, _), began) in &mut running {
                    if began.take_if(|began| began.elapsed() > LONG).is_some() {
                        println!("test {name} has been running for over 60 seconds");
                    }
                }
            }
            Ok(())
        })?;
        if began.elapsed() > LONG {
            println!(
                "the tests that ran {} took {} s, and left {} % of the processors' time spare",
                if is_alone { "alone" } else { "side by side" },
                began.elapsed().as_secs(),
                Ticks::read().spare_percent_since(&ticks)
            );
        }
        Ok(postponed)
    }
}

/// Sorts the tests that have arrived into `waiting`. Returns whether more may come.
fn take_arrivals(tests: &Receiver<Test>, waiting: &mut VecDeque<Test>) -> bool {
    loop {
        match tests.try_recv() {
            Ok(test) => {
                let rank = test.rank();
                waiting.insert(waiting.partition_point(|other| other.rank() <= rank), test);
            }
            Err(error) => return error == TryRecvError::Empty,
        }
    }
}
