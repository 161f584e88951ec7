//! The lines of the page, and their layout.

use std::fmt::{Display, Write as _};
use std::io::{self, IsTerminal as _};

use dfnode_cluster::warning_findings::with_flags_explained;
use dfnode_view::problems::{Problem, ProblemKind, Severity};
use serde::Serialize;

/// How many items of a list a line names.
const MAX_NAMED: usize = 4;

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum CheckStatus {
    Ok,
    /// It could not be tested, or may be intended.
    Note,
    /// A problem that is not an error. JSON shows it as `note`, because the released format has only three values.
    #[serde(rename = "note")]
    Warn,
    Fail,
}

/// One line of the page. A failure always has a remedy.
#[derive(Debug, Serialize)]
pub(super) struct Check {
    topic: String,
    status: CheckStatus,
    message: String,
    remedy: Option<String>,
}

impl Check {
    pub(super) fn ok(topic: &str, message: impl Display) -> Self {
        Self {
            topic: one_line(topic),
            status: CheckStatus::Ok,
            message: one_line(message),
            remedy: None,
        }
    }

    pub(super) fn note(topic: &str, message: impl Display) -> Self {
        Self {
            status: CheckStatus::Note,
            ..Self::ok(topic, message)
        }
    }

    pub(super) fn fail(topic: &str, message: impl Display, remedy: impl Display) -> Self {
        Self {
            status: CheckStatus::Fail,
            remedy: Some(with_flags_explained(&one_line(remedy))),
            ..Self::ok(topic, message)
        }
    }

    /// The line for one of the node's problems.
    pub(super) fn of(problem: &Problem) -> Self {
        use ProblemKind as Kind;

        let topic = match problem.kind {
            Kind::HostDown | Kind::CannotJoin | Kind::HostSilent | Kind::TooOld | Kind::Warning => {
                "cluster"
            }
            Kind::DiskFull | Kind::NoRoom => "disk",
            Kind::FailedPulls | Kind::UnsharedPulls => "pulls",
            Kind::PinLost | Kind::PinShort => "pins",
            Kind::WrongClock => "clock",
            Kind::CpuStarved => "cpu",
            Kind::UnsafeKey => "key",
            Kind::ParentUnused => "parent",
            Kind::UpstreamDown
            | Kind::FailedDownloads
            | Kind::StalledDownloads
            | Kind::SlowSource => "sources",
            Kind::SettingOverridden | Kind::FarApart => "config",
            Kind::Bypass => "sharing",
        };
        let check = Self {
            status: CheckStatus::Fail,
            remedy: Some(problem.remedy.to_string()),
            ..Self::ok(topic, &problem.problem)
        };
        check.mild_if(problem.severity != Severity::Error)
    }

    /// Turns a failure into a warning if `is_mild`.
    pub(super) const fn mild_if(mut self, is_mild: bool) -> Self {
        if is_mild {
            self.status = CheckStatus::Warn;
        }
        self
    }

    /// Turns a failure into a note if `is_harmless`.
    pub(super) const fn noted_if(mut self, is_harmless: bool) -> Self {
        if is_harmless {
            self.status = CheckStatus::Note;
        }
        self
    }

    /// Replaces the remedy, if another is given.
    pub(super) fn with_remedy(mut self, remedy: Option<String>) -> Self {
        if let Some(remedy) = remedy {
            self.remedy = Some(one_line(remedy));
        }
        self
    }

    /// Adds facts about the topic to the message.
    pub(super) fn with_details(mut self, details: Option<String>) -> Self {
        self.message
            .extend(details.map(|details| format!(" [{}]", one_line(details))));
        self
    }

    pub(super) fn is_failure(&self) -> bool {
        self.status == CheckStatus::Fail
    }
}

/// Replaces control characters, because messages quote files and other programs.
fn one_line(text: impl Display) -> String {
    text.to_string().trim().replace(char::is_control, " ")
}

/// Names the first few items and counts the rest. Returns `None` if there are none.
pub(super) fn list(items: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let mut items = items.into_iter().map(|item| item.to_string());
    let named: Vec<String> = items.by_ref().take(MAX_NAMED).collect();
    match items.count() {
        0 if named.is_empty() => None,
        0 => Some(named.join(", ")),
        more => Some(format!("{} and {more} more", named.join(", "))),
    }
}

/// `1 member` or `2 members`.
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Whether the page has colours.
#[derive(Debug, Clone, Copy)]
pub(super) enum Style {
    Plain,
    Coloured,
}

impl Style {
    pub(super) fn of_stdout() -> Self {
        let variable = |name| std::env::var_os(name).unwrap_or_default();
        if io::stdout().is_terminal()
            && variable("NO_COLOR").is_empty()
            && variable("TERM") != "dumb"
        {
            Self::Coloured
        } else {
            Self::Plain
        }
    }

    fn mark(self, level: CheckStatus) -> String {
        let (word, colour) = match level {
            CheckStatus::Ok => ("ok  ", "32"),
            CheckStatus::Note => ("note", "33"),
            CheckStatus::Warn => ("warn", "1;33"),
            CheckStatus::Fail => ("FAIL", "1;31"),
        };
        match self {
            Self::Plain => word.to_owned(),
            Self::Coloured => format!("\x1b[{colour}m{word}\x1b[0m"),
        }
    }
}

/// Lays out the page.
pub(super) fn render(checks: &[Check], style: Style) -> String {
    let width = checks
        .iter()
        .map(|check| check.topic.len())
        .max()
        .unwrap_or(0);
    let mut page = String::new();
    for check in checks {
        let mark = style.mark(check.status);
        let _ = writeln!(page, "{mark}  {:width$}  {}", check.topic, check.message);
        if let Some(remedy) = &check.remedy {
            let _ = writeln!(page, "      {:width$}  fix: {remedy}", "");
        }
    }
    let number = |level| checks.iter().filter(|check| check.status == level).count();
    let problems = count(
        number(CheckStatus::Fail) + number(CheckStatus::Warn),
        "problem",
    );
    let _ = writeln!(
        page,
        "\n{problems}, {}",
        count(number(CheckStatus::Note), "note")
    );
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_cannot_control_the_terminal() {
        let checks = [Check::fail("docker", "a\n\x1b[2Jb", "restart it")];
        assert_eq!(
            render(&checks, Style::Plain),
            "FAIL  docker  a  [2Jb\n              fix: restart it\n\n1 problem, 0 notes\n"
        );
    }
}
