//! Splits a `dfget` command line into flags and values.
//!
//! clap cannot do this, because the next word decides what a letter means and whether it takes a value.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::env;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt as _;
use std::str::FromStr;

use super::flags::{self, FROM_ENVIRONMENT, Flag, FlagEffect};
use crate::exit::ExitError;

/// The flags in order, and the other words.
#[derive(Default)]
pub(super) struct CommandLine {
    given: Vec<GivenFlag>,
    pub(super) operands: Vec<OsString>,
}

struct GivenFlag {
    flag: &'static Flag,
    spelling: String,
    /// `true` or `false` for a switch.
    value: OsString,
}

/// Turns `DFGET_*` variables into flags, which later flags override.
pub(super) fn from_environment() -> impl Iterator<Item = OsString> {
    FROM_ENVIRONMENT.iter().filter_map(|flag| {
        let name = format!("DFGET{}", flag[1..].replace('-', "_").to_uppercase());
        let value = env::var_os(name).filter(|value| !value.is_empty())?;
        Some(assignment(flag, value))
    })
}

/// Returns `flag=value`, in which the value cannot be mistaken for a flag.
pub(super) fn assignment(flag: &str, value: impl AsRef<OsStr>) -> OsString {
    [OsStr::new(flag), value.as_ref()].join(OsStr::new("="))
}

impl CommandLine {
    pub(super) fn parse(mut words: VecDeque<OsString>) -> Result<Self, ExitError> {
        let mut line = Self::default();
        while let Some(word) = words.pop_front() {
            let bytes = word.as_bytes();
            match bytes {
                b"--" => line.operands.extend(words.drain(..)),
                [b'-', b'-', ..] => {
                    let end = bytes.iter().take_while(|byte| **byte != b'=').count();
                    line.add(bytes.split_at(end), &mut words)?;
                }
                [b'-', _, ..] => line.add(bytes.split_at(2), &mut words)?,
                _ => line.operands.push(word),
            }
        }
        Ok(line)
    }

    /// Adds the flag `name`. Its value, if it takes one, is the `rest` of its word or the next of `words`.
    fn add(
        &mut self,
        (name, rest): (&[u8], &[u8]),
        words: &mut VecDeque<OsString>,
    ) -> Result<(), ExitError> {
        let spelling = String::from_utf8_lossy(name).into_owned();
        let wrong = |what: &str| ExitError::usage(format!("{spelling} {what}"));
        let assigned = rest.strip_prefix(b"=");
        let attached =
            (!rest.is_empty()).then(|| OsStr::from_bytes(assigned.unwrap_or(rest)).to_owned());
        let next = attached.as_ref().or_else(|| words.front());
        let flag = flags::find(
            &spelling,
            next.and_then(|it| it.to_str()).unwrap_or_default(),
        );
        let flag = flag.ok_or_else(|| wrong("is not a known flag; see `dfget --help`"))?;
        let value = if !flag.value.is_empty() {
            let value = attached.or_else(|| words.pop_front());
            value.ok_or_else(|| wrong("needs a value"))?
        } else if let Some(assigned) = assigned {
            match &assigned.to_ascii_lowercase()[..] {
                b"true" | b"t" | b"1" => "true".into(),
                b"false" | b"f" | b"0" => "false".into(),
                _ => return Err(wrong("is either true or false")),
            }
        } else {
            // Further letters in the word are flags too.
            if !rest.is_empty() {
                words.push_front(OsStr::from_bytes(&[b"-", rest].concat()).to_owned());
            }
            "true".into()
        };
        match flag.meaning {
            FlagEffect::Refused(advice) if value != "false" => {
                return Err(wrong(&format!("is not supported; {advice}")));
            }
            FlagEffect::Used(_) if value.to_str().is_none() && !flag.is_named("--output") => {
                return Err(wrong("needs a value in UTF-8"));
            }
            FlagEffect::Used(_) | FlagEffect::Ignored(_) | FlagEffect::Refused(_) => {}
        }
        self.given.push(GivenFlag {
            flag,
            spelling,
            value,
        });
        Ok(())
    }

    /// The values of the flag `name` in any spelling. An empty value counts as none, as in Dragonfly.
    pub(super) fn values(&self, name: &'static str) -> impl DoubleEndedIterator<Item = &OsStr> {
        debug_assert!(flags::find(name, "").is_some(), "{name}");
        let given = self.given.iter().filter(|given| given.flag.is_named(name));
        given.map(|given| &*given.value).filter(|it| !it.is_empty())
    }

    /// Like [`Self::values`], as text.
    pub(super) fn all(&self, name: &'static str) -> impl DoubleEndedIterator<Item = &str> {
        self.values(name).filter_map(OsStr::to_str)
    }

    /// Like [`Self::values`], parsed.
    pub(super) fn parsed<T: FromStr<Err: Display>>(
        &self,
        name: &'static str,
    ) -> Result<Vec<T>, ExitError> {
        let values: Result<_, _> = self.all(name).map(T::from_str).collect();
        values.map_err(|error| ExitError::usage(format!("invalid value for {name}: {error}")))
    }

    pub(super) fn last(&self, name: &'static str) -> Option<&str> {
        self.all(name).next_back()
    }

    pub(super) fn is_on(&self, switch: &'static str) -> bool {
        self.last(switch) == Some("true")
    }

    /// Whether the command is written for 1.x, which needs `--url` and has no `-O`.
    pub(super) fn is_version_1(&self) -> bool {
        self.operands.is_empty() && self.given.iter().all(|given| given.spelling != "-O")
    }

    /// Names each ignored flag once, in one line for each reason. Values may be secrets and are left out.
    pub(super) fn ignored(&self) -> Vec<String> {
        let mut by_reason = BTreeMap::<_, BTreeSet<_>>::new();
        for given in &self.given {
            if let FlagEffect::Ignored(reason) = given.flag.meaning {
                by_reason
                    .entry(reason)
                    .or_default()
                    .insert(&*given.spelling);
            }
        }
        let line =
            |(reason, names)| format!("ignoring {}: {reason}", Vec::from_iter(names).join(", "));
        by_reason.into_iter().map(line).collect()
    }
}
