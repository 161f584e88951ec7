//! One file at its source: its versions, its redirects, and the response to each request.
//!
//! Two versions at one URL have equal validators and lengths only if both were published within the second that their
//! date names. Nobody could tell any other such pair apart.

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hyper::Response;
use hyper::body::Bytes;
use hyper::header::HeaderMap;
use hyper::http::response::Builder;
use ring::digest::{SHA256, digest};

use super::history::{Change, Got, History, Name, Reply, Says, Version};
use super::story::{Edit, Freshness, Setting, Validator};
use crate::listener::{Outage, first_and_last};
use crate::timeline::Clock;

/// The URLs with content.
const TARGETS: [Name; 2] = ["a", "b"];
/// The bytes that identify a version.
const SAMPLE_BYTES: usize = 16;
/// How far in the past backdated versions begin.
const BACKDATE_SECS: u64 = 100_000;

pub(crate) struct Site {
    pub(crate) setting: Setting,
    pub(crate) history: History,
    pub(crate) outage: Option<Outage>,
    pub(crate) is_slow: bool,
    /// The path of the folder that holds the file's URLs.
    folder: String,
    clock: Clock,
    /// The content of each version, with its `Repr-Digest`.
    contents: Vec<(Bytes, String)>,
    /// Everything that each target has served; the last is current.
    editions: [Vec<Edition>; 2],
    /// The target at which the redirects end.
    target: usize,
}

/// A version as a target serves it.
#[derive(Debug, Clone, Copy)]
struct Edition {
    version: Version,
    length: usize,
    /// The modification time, in Unix seconds.
    date: u64,
    /// The counter in a strong or weak `ETag`.
    revision: usize,
}

impl Site {
    pub(crate) fn new(setting: Setting, folder: String, clock: Clock) -> Self {
        let mut site = Self {
            setting,
            history: History::default(),
            outage: None,
            is_slow: false,
            folder,
            clock,
            contents: Vec::new(),
            editions: [Vec::new(), Vec::new()],
            target: 0,
        };
        site.publish(true, site.setting.length);
        site
    }

    /// The URL that callers ask for.
    pub(crate) fn entry(&self) -> Name {
        if self.setting.hops.is_empty() {
            TARGETS[0]
        } else {
            "latest"
        }
    }

    /// Returns the last segment of `url`, if it is one of the site's.
    pub(crate) fn name_in(&self, url: &str) -> Option<Name> {
        let (_, name) = url.split_once(&self.folder)?;
        let names = ["latest", "via", "via-a", "via-b", "a", "b"];
        names.into_iter().find(|known| *known == name)
    }

    pub(crate) fn edit(&mut self, edit: Edit) {
        let current = self.current();
        let earlier = self.editions[self.target].iter();
        let previous = earlier.copied().rfind(|one| one.version != current.version);
        let kind = match (edit, previous) {
            (
                Edit::Publish {
                    is_backdated,
                    keeps_length,
                },
                _,
            ) => {
                let growth = usize::from(!keeps_length) * self.contents.len();
                self.publish(is_backdated, current.length + growth);
                let new = self.current();
                if (new.date, new.length) == (current.date, current.length) {
                    "new version with the same date and length"
                } else {
                    "new version"
                }
            }
            (Edit::RollBack { .. }, None) => {
                self.publish(true, current.length);
                "new version"
            }
            (Edit::RollBack { keeps_date }, Some(mut previous)) => {
                if !keeps_date || self.is_ambiguous(previous) {
                    (previous.date, previous.revision) = (self.clock.unix_secs(), self.revision());
                }
                self.editions[self.target].push(previous);
                "rollback"
            }
            (Edit::Move { as_twin }, _) => self.move_redirect(as_twin),
        };
        self.history.changes.push(Change {
            at: self.clock.now(),
            kind,
            detail: format!("/{} has {:?}", TARGETS[self.target], self.current()),
        });
    }

    fn move_redirect(&mut self, as_twin: bool) -> &'static str {
        let left = self.current();
        self.target = 1 - self.target;
        let twin = Edition {
            version: Version(self.contents.len()),
            ..left
        };
        if as_twin && !self.is_ambiguous(twin) {
            self.add_content(twin.length);
            self.editions[self.target].push(twin);
            return "redirect moved, with equal validators";
        }
        if self.editions[self.target].is_empty() {
            self.publish(true, left.length);
        }
        "redirect moved"
    }

    /// Whether the current target has served another version under one of this edition's validators.
    fn is_ambiguous(&self, edition: Edition) -> bool {
        self.editions[self.target].iter().any(|other| {
            other.version != edition.version
                && (other.date == edition.date || other.revision == edition.revision)
        })
    }

    fn publish(&mut self, is_backdated: bool, length: usize) {
        let revision = self.revision();
        let start = self.clock.wall_start.duration_since(UNIX_EPOCH).unwrap();
        let date = if is_backdated {
            start.as_secs() - BACKDATE_SECS + 10 * revision as u64
        } else {
            self.clock.unix_secs()
        };
        let version = self.add_content(length);
        self.editions[self.target].push(Edition {
            version,
            length,
            date,
            revision,
        });
    }

    fn add_content(&mut self, length: usize) -> Version {
        let version = Version(self.contents.len());
        let mut content = vec![0; length];
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{}{version:?}", self.folder).as_bytes());
        hasher.finalize_xof().fill(&mut content);
        let is_needed = self.setting.validator == Validator::Digest;
        let hash = is_needed.then(|| BASE64.encode(digest(&SHA256, &content)));
        let header = format!("sha-256=:{}:", hash.unwrap_or_default());
        self.contents.push((content.into(), header));
        version
    }

    /// A number that no edition has yet.
    fn revision(&self) -> usize {
        self.editions.iter().map(Vec::len).sum()
    }

    fn current(&self) -> Edition {
        *self.editions[self.target].last().unwrap()
    }

    /// Identifies bytes that a caller received from `offset` on.
    pub(crate) fn identify(&self, offset: usize, bytes: &[u8]) -> Got {
        let Some(sample) = bytes.get(..SAMPLE_BYTES) else {
            return Got::Nothing;
        };
        let rests = self.contents.iter();
        let rests = rests.map(|(content, _)| content.get(offset..).unwrap_or_default());
        match rests.enumerate().find(|(_, rest)| rest.starts_with(sample)) {
            Some((number, rest)) if rest == bytes => Got::Whole(Version(number)),
            Some((number, rest)) if rest.starts_with(bytes) => Got::Part(Version(number)),
            Some((number, _)) => Got::Mixture(Version(number)),
            None => Got::Garbage,
        }
    }

    /// Answers a request and records the reply. `None` means that the server hangs up.
    pub(crate) fn answer(&mut self, url: Name, request: &HeaderMap) -> Option<Response<Bytes>> {
        let head = Response::builder().header("date", http_date(self.clock.unix_secs()));
        let (head, body, says, freshness) = if self.outage.is_some() {
            let head = head.status(503);
            (head, Bytes::new(), Says::Nothing, Freshness::Unstated)
        } else if let Some((target, freshness)) = self.redirect(url) {
            let location = format!("{}{target}", self.folder);
            let head = head.status(302).header("location", location);
            (head, Bytes::new(), Says::Redirect(target), freshness)
        } else {
            let (head, body, says) = self.content(url, request, head);
            (head, body, says, self.setting.freshness)
        };
        let (head, lifetime) = state_freshness(head, freshness);
        let response = head.body(body).unwrap();
        let mut detail = String::new();
        for (name, value) in request {
            if name == "range" || name.as_str().starts_with("if-") {
                write!(detail, "{name}: {} ", value.to_str().unwrap()).unwrap();
            }
        }
        write!(detail, "=> {}", response.status().as_u16()).unwrap();
        match says {
            Says::Version { version, .. } => write!(detail, " {version:?}").unwrap(),
            Says::Redirect(target) => write!(detail, " /{target}").unwrap(),
            Says::Nothing => {}
        }
        let asked = self.clock.now();
        self.history.replies.push(Reply {
            url,
            asked,
            ended: asked,
            says,
            lifetime,
            detail,
        });
        matches!(self.outage, None | Some(Outage::Answers503)).then_some(response)
    }

    fn redirect(&self, url: Name) -> Option<(Name, Freshness)> {
        let Setting {
            hops, moving_hop, ..
        } = &self.setting;
        let (target, hop) = match (url, hops.len(), moving_hop) {
            ("latest", 1, _) => (TARGETS[self.target], 0),
            ("latest", _, 0) => (["via-a", "via-b"][self.target], 0),
            ("latest", ..) => ("via", 0),
            ("via", ..) => (TARGETS[self.target], 1),
            ("via-a", ..) => (TARGETS[0], 1),
            ("via-b", ..) => (TARGETS[1], 1),
            _ => return None,
        };
        Some((target, hops[hop]))
    }

    /// Evaluates conditions and ranges as in RFC 9110, 13.2.2.
    fn content(&self, url: Name, request: &HeaderMap, head: Builder) -> (Builder, Bytes, Says) {
        let Setting {
            validator,
            has_ranges,
            freshness,
            ..
        } = self.setting;
        let target = usize::from(url == TARGETS[1]);
        let edition = *self.editions[target].last().unwrap();
        let (content, digest) = &self.contents[edition.version.0];
        let (etag, date) = self.validators(edition);
        let strong = etag.as_deref().filter(|etag| etag.starts_with('"'));
        let field = |name: &str| Some(request.get(name)?.to_str().unwrap());
        let date_in = |name: &str| {
            let time = httpdate::parse_http_date(field(name)?).ok()?;
            Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
        };
        let is_unmodified_since = |name| Some(date? <= date_in(name)?);
        let is_refused = match field("if-match") {
            Some(wanted) => Some(wanted) != strong,
            None => is_unmodified_since("if-unmodified-since") == Some(false),
        };
        if is_refused {
            return (head.status(412), Bytes::new(), Says::Nothing);
        }
        let says = Says::Version {
            version: edition.version,
            is_public: freshness != Freshness::NoStore,
        };
        let mut head = head;
        if let Some(etag) = &etag {
            head = head.header("etag", etag);
        }
        let is_known = match field("if-none-match") {
            Some(known) => etag.as_deref().is_some_and(|etag| {
                etag.trim_start_matches("W/") == known.trim_start_matches("W/")
            }),
            None => is_unmodified_since("if-modified-since") == Some(true),
        };
        if is_known {
            return (head.status(304), Bytes::new(), says);
        }
        if let Some(date) = date {
            head = head.header("last-modified", http_date(date));
        }
        if validator == Validator::Digest {
            head = head.header("repr-digest", digest);
        }
        if !has_ranges {
            return (head, content.clone(), says);
        }
        let is_same = field("if-range").is_none_or(|wanted| {
            Some(wanted) == strong || date.is_some() && date == date_in("if-range")
        });
        let length = content.len();
        let (head, body) = match field("range").filter(|_| is_same).and_then(first_and_last) {
            None => (head, content.clone()),
            Some((first, _)) if first >= length => {
                let head = head.header("content-range", format!("bytes */{length}"));
                return (head.status(416), Bytes::new(), Says::Nothing);
            }
            Some((first, last)) => {
                let last = last.min(length - 1);
                let head = head.header("content-range", format!("bytes {first}-{last}/{length}"));
                (head.status(206), content.slice(first..=last))
            }
        };
        let head = head.header("accept-ranges", "bytes");
        (head.header("content-length", body.len()), body, says)
    }

    /// The `ETag` and the `Last-Modified` of an edition.
    fn validators(&self, edition: Edition) -> (Option<String>, Option<u64>) {
        let Edition { date, revision, .. } = edition;
        match self.setting.validator {
            Validator::Strong => (Some(format!("\"rev{revision}\"")), None),
            Validator::Nginx => {
                let etag = format!("\"{date:x}-{:x}\"", edition.length);
                (Some(etag), Some(date))
            }
            Validator::Date => (None, Some(date)),
            Validator::S3 => {
                let (content, _) = &self.contents[edition.version.0];
                let etag = format!("\"{}\"", hex::encode(&content[..SAMPLE_BYTES]));
                (Some(etag), Some(date))
            }
            Validator::Weak => (Some(format!("W/\"rev{revision}\"")), None),
            Validator::WeakAndDate => (Some(format!("W/\"rev{revision}\"")), Some(date)),
            Validator::Digest | Validator::None => (None, None),
        }
    }
}

/// Adds the headers for `freshness`, and returns the lifetime that they leave.
fn state_freshness(head: Builder, freshness: Freshness) -> (Builder, Duration) {
    let (head, directive, secs) = match freshness {
        Freshness::Unstated => return (head, Duration::MAX),
        Freshness::NoCache => (head, "no-cache".to_owned(), 0),
        Freshness::NoStore => (head, "no-store".to_owned(), 0),
        Freshness::MaxAge(secs) => (head, format!("max-age={secs}"), secs),
        Freshness::Aged => (head.header("age", 3599), "max-age=3600".to_owned(), 1),
    };
    let head = head.header("cache-control", directive);
    (head, Duration::from_secs(secs))
}

fn http_date(unix_secs: u64) -> String {
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(unix_secs))
}
