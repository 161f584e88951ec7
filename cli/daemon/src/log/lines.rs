//! The form of log lines, on a terminal, in a file and in systemd's journal.

use std::io::{self, Write};
use std::{env, fmt};

use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{self as format, FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;

/// Standard error.
#[derive(Clone, Copy)]
pub(super) struct Output {
    is_journal: bool,
}

/// Writes one event to standard error.
pub(super) struct EventWriter {
    /// Its priority for the journal, as in syslog.
    priority: Option<u8>,
}

impl Output {
    pub(super) fn new() -> Self {
        // Programs inherit the variable even if their standard error is another file.
        let stat = rustix::fs::fstat(io::stderr()).ok();
        let own = stat.map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
        let is_journal = own.is_some() && own == env::var("JOURNAL_STREAM").ok();
        Self { is_journal }
    }

    fn line(self, level: Level) -> EventWriter {
        let priority = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let priority = self.is_journal.then_some(priority);
        EventWriter { priority }
    }
}

impl MakeWriter<'_> for Output {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        self.line(Level::INFO)
    }

    fn make_writer_for(&self, about: &Metadata<'_>) -> EventWriter {
        self.line(*about.level())
    }
}

/// The text format. Only lines for developers name their module, and the journal has the time.
impl<S, N> FormatEvent<S, N> for Output
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let format = format::format().with_target(*event.metadata().level() > Level::INFO);
        if self.is_journal {
            format
                .without_time()
                .with_level(false)
                .format_event(context, writer, event)
        } else {
            format.format_event(context, writer, event)
        }
    }
}

impl Write for EventWriter {
    /// Gets a whole event.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        match self.priority {
            Some(priority) => io::stderr().write_all(&for_journal(priority, event))?,
            None => io::stderr().write_all(event)?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Gives every line the priority, so that no text in an event can choose another.
fn for_journal(priority: u8, event: &[u8]) -> Vec<u8> {
    let lines = event.split_inclusive(|byte| *byte == b'\n');
    let lines = lines.map(|line| [format!("<{priority}>").as_bytes(), line].concat());
    lines.flatten().collect()
}

#[test]
fn every_line_has_the_priority_of_its_event() {
    assert_eq!(for_journal(4, b"a\n<0>b\n"), b"<4>a\n<4><0>b\n");
}
