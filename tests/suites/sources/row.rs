//! The parts of a row: a server, the result that a user expects, and the documents that both rest on.

use std::time::Duration;

use dfnode_tests::servers::scripted::Script;

use crate::special::Special;

/// The size of a file whose row does not say one: more than the 4 MiB that a first request asks for.
const USUAL_BYTES: usize = 5_000_000;
/// The time limit of one download from a quick server. It is generous, because test machines are busy.
const USUAL_LIMIT: Duration = Duration::from_mins(1);
/// The copies that the source may send for one download: the first request may ask for more bytes than the download
/// needs.
const ABOUT_ONE: f64 = 1.3;
/// The copies that the source may send to the clients of two proxies, which may each need their own.
const ABOUT_TWO: f64 = 2.3;

/// A behaviour of a server.
pub(crate) struct Row {
    /// The name, which also selects the row for a run of its own.
    pub(crate) name: &'static str,
    /// The server's behaviour.
    pub(crate) server: &'static str,
    /// The result that a user expects.
    pub(crate) expected: &'static str,
    /// The documents and reports that show it: an RFC's section, a manual, an issue as `owner/name#number`.
    pub(crate) basis: &'static str,
    /// The test procedure.
    pub(crate) trial: Trial,
}

/// A test procedure.
pub(crate) enum Trial {
    /// Downloads one file with every kind of client.
    Downloads(Downloads),
    /// Runs custom steps.
    Special(Special),
}

/// A file of a server, and how it is downloaded.
#[derive(Clone)]
pub(crate) struct Downloads {
    pub(crate) script: Script,
    /// The length of the content in each round.
    pub(crate) bytes: usize,
    /// The number of consecutive downloads. The server replaces the file after each.
    pub(crate) rounds: usize,
    /// The time between two rounds.
    pub(crate) pause: Duration,
    /// Name and password before the host in the URL, with `@`.
    pub(crate) user: &'static str,
    /// Path and query. `{host}` stands for the number of the host that asks, `{round}` for the round, `{digest}` for
    /// the SHA-256 of the content and `{long}` for 2,000 characters.
    pub(crate) target: &'static str,
    /// Use an `https:` URL.
    pub(crate) secure: bool,
    /// Headers that every client sends, with the same placeholders.
    pub(crate) headers: &'static [&'static str],
    /// Extra arguments of `dfnode get`.
    pub(crate) get_arguments: &'static [&'static str],
    /// Extra arguments of curl.
    pub(crate) curl_arguments: &'static [&'static str],
    /// The expected result.
    pub(crate) ends: Ends,
    /// The expected result of plain curl.
    pub(crate) curl: Curl,
    /// The most copies that the source sends for one `get`, for three at once, and for clients of two proxies.
    pub(crate) copies: [f64; 3],
    /// The time limit of each download.
    pub(crate) limit: Duration,
}

/// The result of a download.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ends {
    /// The whole content.
    Whole,
    /// A prefix of the content, because the server announces no more.
    First(usize),
    /// The content of any one round, never a mixture.
    AnyVersion,
    /// One of these exit codes of `dfnode get`, and no file.
    Failure(&'static [i32]),
}

/// The result of plain curl in the same test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Curl {
    /// curl has the result expected of dfnode.
    Same,
    /// curl fails, because it does not retry; dfnode must succeed.
    Fails,
}

impl Row {
    /// A row whose file is downloaded.
    pub(crate) const fn new(
        name: &'static str,
        server: &'static str,
        expected: &'static str,
        basis: &'static str,
        downloads: Downloads,
    ) -> Self {
        let trial = Trial::Downloads(downloads);
        Self {
            name,
            server,
            expected,
            basis,
            trial,
        }
    }

    /// A row with custom steps.
    pub(crate) const fn special(
        name: &'static str,
        server: &'static str,
        expected: &'static str,
        basis: &'static str,
        special: Special,
    ) -> Self {
        let trial = Trial::Special(special);
        Self {
            name,
            server,
            expected,
            basis,
            trial,
        }
    }
}

impl Downloads {
    /// One download of a file of the usual size, which must succeed with about one copy from the source.
    pub(crate) const fn of(script: Script) -> Self {
        Self {
            script,
            bytes: USUAL_BYTES,
            rounds: 1,
            pause: Duration::ZERO,
            user: "",
            target: "/files/data.bin",
            secure: false,
            headers: &[],
            get_arguments: &[],
            curl_arguments: &[],
            ends: Ends::Whole,
            curl: Curl::Same,
            copies: [ABOUT_ONE, ABOUT_ONE, ABOUT_TWO],
            limit: USUAL_LIMIT,
        }
    }
}
