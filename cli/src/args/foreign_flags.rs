//! Answers flags of curl, wget and `hf` with the way that `dfnode get` does the same.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use dfnode_base::redact;

use crate::exit::ExitError;
use crate::print;

/// Flags, and the advice for them.
#[rustfmt::skip]
const HABITS: &[(&str, &str)] = &[
    ("-O --remote-name --remote-name-all --output-document", "the file is named after the URL by default; use `-o FILE` for another name, or `-o -` for stdout"),
    ("-J --remote-header-name --content-disposition --trust-server-names", "the server never chooses the name; use `-o FILE`"),
    ("-P --directory-prefix --output-dir --create-dirs", "use `-o FOLDER/FILE` with a folder that exists"),
    ("--local-dir", "use `-o FOLDER`"),
    ("--cache-dir", "use `--hub-cache -o FOLDER`"),
    ("--repo-type", "write hf://datasets/OWNER/NAME or hf://spaces/OWNER/NAME"),
    ("--token", "set HF_TOKEN, or run `hf auth login`"),
    ("-c -C --continue --continue-at", "not needed; the same command always resumes an interrupted download"),
    ("-L --location --max-redirs --max-redirect", "not needed; redirects are always followed"),
    ("--location-trusted", "redirects are followed, but credentials never go to another host; download the final URL"),
    ("-k --insecure --no-check-certificate", "certificates are always verified; trust this server's with `--cacert FILE`"),
    ("--ca-certificate --capath --ca-directory", "use `--cacert FILE`"),
    ("--certificate --private-key", "use `--cert FILE` and `--key FILE`"),
    ("-u --user --password --http-user --http-password --ask-password --basic --anyauth --auth-no-challenge", "log in with `--netrc`, with an Authorization header (`-H @FILE`), or with https://USER:PASSWORD@HOST/PATH"),
    ("--oauth2-bearer", "put `Authorization: Bearer TOKEN` into a file and use `-H @FILE`"),
    ("-A -U --user-agent", "use `-H 'User-Agent: NAME'`"),
    ("-e --referer", "to send a referrer, use `-H 'Referer: URL'`"),
    ("-b --cookie --cookie-jar --load-cookies --save-cookies", "to send cookies, put `Cookie: NAME=VALUE` into a file and use `-H @FILE`"),
    ("-x --proxy --proxy-user --proxy-password", "the node makes the connections; start it with https_proxy and http_proxy set, or as `dfnode run --upstream-proxy URL`"),
    ("--noproxy --no-proxy", "the node makes the connections; start it with no_proxy set, or as `dfnode run --upstream-direct HOST`"),
    ("-f --fail --fail-with-body", "not needed; an HTTP error always fails the download"),
    ("-s -S -nv --silent --show-error --no-verbose --no-progress-meter", "use `-q` to print only errors"),
    ("-# --progress --progress-bar --show-progress", "not needed; progress is shown unless `-q` is given"),
    ("-v --verbose --debug --trace", "use `--log-level debug`"),
    ("-w --write-out", "use `--json` for the result in figures"),
    ("-m -T --max-time --connect-timeout --read-timeout", "to limit the time of the download, use `--timeout 5m`"),
    ("--limit-rate", "use `--local-limit 10M`"),
    ("-t --tries --retry --retry-delay --retry-max-time --retry-all-errors --retry-connrefused --waitretry", "not needed; failed requests are always retried"),
    ("-np --mirror --no-parent --no-host-directories --cut-dirs", "not needed; `-r` saves only what lies below the URL, and no index pages"),
    ("-Z --parallel", "not needed; several URLs are downloaded at once"),
    ("--url", "give the URL without a flag"),
    ("-N -z --timestamping --time-cond", "not needed; an unchanged file comes from the cache"),
    ("--no-cache", "use `--max-age 0` to check the cached file, or `--source-only` to bypass it"),
    ("-nc --no-clobber", "an existing file is replaced; to keep it, write `test -e FILE || dfnode get URL`"),
    ("-g --globoff", "not needed; the URL is never a pattern"),
    ("--compressed --compression", "leave it out; the file is requested without compression"),
    ("-4 -6 --ipv4 --ipv6 --inet4-only --inet6-only", "not needed; both IPv4 and IPv6 are tried"),
    ("-I -D -X -d -F --head --spider --dump-header --server-response --request --method --data-raw --data-binary --post-data --form --upload-file", "`get` only saves the body of a GET request; use curl for anything else"),
];

/// Short flags that may be followed by another flag in the same word. After any other, the rest is a value.
const SWITCHES: &str = "OJcLkfsS#vrZNg46Iqn";

/// Replaces the parser's `error` for the command line `words` with advice. Without any, exits as the parser does.
pub(crate) fn explain(mut error: clap::Error, words: &[OsString]) -> ExitError {
    let words: Vec<_> = words
        .iter()
        .skip(1)
        .filter_map(|word| word.to_str())
        .collect();
    let is_get = words.contains(&"get");
    if error.kind() == ErrorKind::UnknownArgument && is_get {
        let lines = advice(&words);
        if !lines.is_empty() {
            return ExitError::usage(lines.join("\ndfnode: "));
        }
        // The parser would suggest passing the flag as the URL.
        error.remove(ContextKind::Suggested);
    }
    // The parser would quote the value as a further argument.
    let is_split = |pair: &[&str]| ["-H", "--header"].contains(&pair[0]) && pair[1].ends_with(':');
    if error.kind() == ErrorKind::ValueValidation && words.windows(2).any(is_split) {
        return ExitError::usage(
            "an argument is invalid; put each header in quotes, as in -H 'NAME: VALUE'",
        );
    }
    if is_get && let Some(word) = word_after_url(&error, &words) {
        return ExitError::usage(if word.contains('*') {
            format!("`{word}` is not a URL; each pattern needs its own --include or --exclude")
        } else {
            format!(
                "`{word}` is not a URL, because it has no scheme; to name the output, write `-o {word}`"
            )
        });
    }
    let first = words.iter().find(|word| !word.starts_with('-'));
    if error.use_stderr() && first.is_some_and(|word| word.contains("://")) {
        return ExitError::usage("to download a file, write `dfnode get URL`");
    }
    // The parser quotes invalid values, and its help shows those of variables.
    let text = error.render().to_string();
    let masked = redact::message(&text);
    if masked == text {
        error.exit()
    }
    if error.use_stderr() {
        print::to_stderr(&masked);
    } else {
        let _ = print::text(&masked);
    }
    std::process::exit(error.exit_code())
}

/// The word that the parser has refused as a URL, if it follows one as the destination of `cp` would.
fn word_after_url(error: &clap::Error, words: &[&str]) -> Option<String> {
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    let value = error.get(ContextKind::InvalidValue)?.to_string();
    let before = &words[..words.iter().position(|word| *word == value)?];
    let follows_url = before.windows(2).any(|pair| {
        pair[1].contains("://") && !pair[1].starts_with('-') && !pair[0].starts_with("--endpoint")
    });
    (follows_url && !argument.starts_with('-') && !value.contains("://")).then_some(value)
}

/// Returns one line for each habit in `words`. Values are not repeated, because they may be passwords.
fn advice(words: &[&str]) -> Vec<String> {
    let words = words.iter().take_while(|word| **word != "--");
    let given: Vec<_> = words.flat_map(|word| flags_in(word)).collect();
    let line = |(flags, advice): &(&str, &str)| {
        let is_given = |flag: &&str| given.iter().any(|given| given == flag);
        let flags: Vec<_> = flags.split(' ').filter(is_given).collect();
        (!flags.is_empty()).then(|| format!("{}: {advice}", flags.join(", ")))
    };
    HABITS.iter().filter_map(line).collect()
}

/// Splits a word such as `-fsSL` or `--user=me` into flags.
fn flags_in(word: &str) -> Vec<String> {
    let name = word.split('=').next().unwrap_or_default();
    let mut known = HABITS.iter().flat_map(|(flags, _)| flags.split(' '));
    if known.any(|flag| flag == name) {
        return vec![name.to_owned()];
    }
    let letters = name.strip_prefix('-').unwrap_or_default().chars();
    let switches = letters
        .clone()
        .take_while(|c| SWITCHES.contains(*c))
        .count();
    letters
        .take(switches + 1)
        .map(|c| format!("-{c}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn every_habit_is_unknown_and_answered_once() {
        for flag in HABITS.iter().flat_map(|(flags, _)| flags.split(' ')) {
            let error = Cli::try_parse_from(["dfnode", "get", flag, "http://h/a"]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::UnknownArgument, "{flag}");
            assert_eq!(advice(&[flag]).len(), 1, "{flag}");
        }
    }

    #[test]
    fn only_a_word_after_a_url_is_an_output() {
        for (line, expected) in [
            ("dfnode get http://h/a ./dir", Some("./dir")),
            ("dfnode get http://h/a --range x", None),
            ("dfnode get --endpoint http://h team/model", None),
        ] {
            let words: Vec<_> = line.split(' ').collect();
            let error = Cli::try_parse_from(&words).unwrap_err();
            assert_eq!(word_after_url(&error, &words).as_deref(), expected);
        }
    }

    #[test]
    fn attached_values_are_not_flags() {
        assert_eq!(flags_in("-fsSLofile"), ["-f", "-s", "-S", "-L", "-o"]);
        assert_eq!(flags_in("-ume:secret"), ["-u"]);
        assert_eq!(flags_in("--user=me"), ["--user"]);
        assert_eq!(flags_in("-nc"), ["-nc"]);
    }
}
