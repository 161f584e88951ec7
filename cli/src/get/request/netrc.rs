//! A `.netrc` parser compatible with curl.

use std::env;
use std::path::PathBuf;

use anyhow::anyhow;
use url::Url;

use crate::args::NetrcArgs;
use crate::text_file;

/// Credentials for a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::get) struct Login {
    pub(in crate::get) user: String,
    pub(in crate::get) password: String,
}

/// A `machine` or `default` entry.
#[derive(Default)]
struct Entry {
    /// `None` matches every host.
    host: Option<String>,
    user: Option<String>,
    password: Option<String>,
}

impl Entry {
    fn is_for(&self, host: &str, user: Option<&str>) -> bool {
        let is_host = |name: &String| name.eq_ignore_ascii_case(host);
        let is_user = |name: &String| user.is_none_or(|user| user == name);
        self.host.as_ref().is_none_or(is_host) && self.user.as_ref().is_none_or(is_user)
    }
}

/// Returns the credentials for `url`: from the netrc file if `args` enable it and it has a match, else `in_url`.
pub(in crate::get) fn login(
    args: &NetrcArgs,
    url: &Url,
    in_url: Option<Login>,
) -> anyhow::Result<Option<Login>> {
    let is_wanted = args.netrc || args.netrc_optional || args.netrc_file.is_some();
    let has_password = in_url
        .as_ref()
        .is_some_and(|login| !login.password.is_empty());
    if !is_wanted || args.netrc_optional && has_password {
        return Ok(in_url);
    }
    let path = match &args.netrc_file {
        Some(path) => path.clone(),
        None => default_file()?,
    };
    if args.netrc_optional && !path.exists() {
        return Ok(in_url);
    }
    let entries = entries(&text_file::read(&path)?)
        .map_err(|line| anyhow!("{}, line {line}: unterminated quote", path.display()))?;
    let host = url.host_str().unwrap_or_default();
    let host = host.trim_matches(['[', ']']);
    let user = in_url.as_ref().map(|login| login.user.as_str());
    let found = entries.into_iter().find(|entry| entry.is_for(host, user));
    let login = found.map(|entry| Login {
        user: user.map(str::to_owned).or(entry.user).unwrap_or_default(),
        password: entry.password.unwrap_or_default(),
    });
    Ok(login.or(in_url))
}

fn default_file() -> anyhow::Result<PathBuf> {
    let named = |variable| env::var_os(variable).filter(|value| !value.is_empty());
    named("NETRC")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(named("HOME")?).join(".netrc")))
        .ok_or_else(|| anyhow!("HOME is not set: name the file with --netrc-file"))
}

/// Parses the entries in order, or returns the number of an invalid line.
fn entries(text: &str) -> Result<Vec<Entry>, usize> {
    let mut entries: Vec<Entry> = Vec::new();
    // The keyword whose value comes next.
    let mut keyword = String::new();
    let mut is_macro = false;
    for (number, line) in text.lines().enumerate() {
        if is_macro {
            is_macro = !line.trim().is_empty();
            continue;
        }
        let mut rest = line.trim_start();
        let first = rest.split_whitespace().next().unwrap_or_default();
        if first.starts_with('#') {
            continue;
        }
        // A missing value must not join two entries, or one host would get the other's password.
        if first.eq_ignore_ascii_case("machine") || first.eq_ignore_ascii_case("default") {
            keyword.clear();
        }
        while !rest.is_empty() {
            let is_value = ["machine", "login", "password", "account"].contains(&keyword.as_str());
            if rest.starts_with('#') && !is_value {
                break;
            }
            let (word, after) = first_word(rest).ok_or(number + 1)?;
            rest = after.trim_start();
            match (keyword.as_str(), entries.last_mut()) {
                ("machine", _) => entries.push(Entry {
                    host: Some(word),
                    ..Entry::default()
                }),
                ("login", Some(entry)) => entry.user = Some(word),
                ("password", Some(entry)) => entry.password = Some(word),
                ("login" | "password" | "account", _) => {}
                _ => {
                    keyword = word.to_ascii_lowercase();
                    match keyword.as_str() {
                        "default" => entries.push(Entry::default()),
                        "macdef" => is_macro = true,
                        _ => {}
                    }
                    continue;
                }
            }
            keyword.clear();
        }
    }
    Ok(entries)
}

/// Splits off the first word. A quoted word may contain spaces.
fn first_word(text: &str) -> Option<(String, &str)> {
    if let Some(quoted) = text.strip_prefix('"') {
        return unquote(quoted);
    }
    let end = text.find(char::is_whitespace).unwrap_or(text.len());
    Some((text[..end].to_owned(), &text[end..]))
}

/// Returns the unescaped text before the closing quote, and the rest after it.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut word = String::new();
    let mut letters = text.chars();
    loop {
        match letters.next()? {
            '"' => return Some((word, letters.as_str())),
            '\\' => word.push(match letters.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            }),
            letter => word.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(text: &str, url: &str, user: Option<&str>, optional: bool) -> Option<String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("netrc");
        std::fs::write(&path, text).unwrap();
        let args = NetrcArgs {
            netrc: !optional,
            netrc_file: Some(path),
            netrc_optional: optional,
        };
        let in_url = user.map(|user| {
            let (user, password) = user.split_once(':').unwrap_or((user, ""));
            Login {
                user: user.to_owned(),
                password: password.to_owned(),
            }
        });
        let found = login(&args, &url.parse().unwrap(), in_url).unwrap();
        found.map(|login| format!("{}:{}", login.user, login.password))
    }

    /// The expected values are what curl uses.
    #[test]
    fn a_host_has_the_login_that_curl_finds() {
        for (text, found) in [
            ("machine h login a password b", "a:b"),
            ("machine H\r\n\tpassword b\r\n\tlogin a\r\n", "a:b"),
            (
                "machine h login a password b machine h login c password d",
                "a:b",
            ),
            (
                "machine other login x password y\ndefault login a password b",
                "a:b",
            ),
            ("machine h login a password \"b \\\"c\" # mine", "a:b \"c"),
            ("machine h login a account x password b#c", "a:b#c"),
            ("machine h login a", "a:"),
            (
                "macdef init\nmachine h login x\n\nmachine h login a password b",
                "a:b",
            ),
        ] {
            assert_eq!(
                ask(text, "http://h/", None, false).as_deref(),
                Some(found),
                "{text}"
            );
        }
        assert_eq!(ask("machine other login a", "http://h/", None, false), None);
        assert_eq!(
            ask("machine ::1 login a", "http://[::1]/", None, false).as_deref(),
            Some("a:")
        );
    }

    #[test]
    fn no_host_gets_the_password_of_the_next_entry() {
        for (own, found) in [
            ("login a password #b # mine", "a:#b"),
            ("login #a", "#a:"),
            ("login a password", "a:"),
        ] {
            let text = format!("machine h {own}\n# work\nmachine other login x password y");
            assert_eq!(ask(&text, "http://h/", None, false).as_deref(), Some(found));
        }
    }

    #[test]
    fn a_user_in_the_url_chooses_the_entry() {
        let text = "machine h login a password b\nmachine h login c password d";
        let ask = |user, optional| ask(text, "http://h/", Some(user), optional);
        assert_eq!(ask("c", false).as_deref(), Some("c:d"));
        assert_eq!(ask("c:x", false).as_deref(), Some("c:d"));
        assert_eq!(ask("c", true).as_deref(), Some("c:d"));
        assert_eq!(ask("c:x", true).as_deref(), Some("c:x"));
        assert_eq!(ask("e:x", false).as_deref(), Some("e:x"));
    }

    #[test]
    fn a_missing_file_fails_unless_optional() {
        let url: Url = "http://h/".parse().unwrap();
        let mut args = NetrcArgs {
            netrc_file: Some("/nonexistent/netrc".into()),
            ..NetrcArgs::default()
        };
        assert!(login(&args, &url, None).is_err());
        args.netrc_optional = true;
        assert_eq!(login(&args, &url, None).unwrap(), None);
    }

    #[test]
    fn an_invalid_line_is_reported() {
        assert_eq!(entries("machine h\nlogin \"a").err(), Some(2));
    }
}
