use clap::Parser as _;

use super::*;
use crate::args::Command;

const MD5: &str = "d41d8cd98f00b204e9800998ecf8427e";

fn words(text: &str) -> Vec<OsString> {
    let text = text.replace("URL", "http://h/a").replace("MD5", MD5);
    text.split(' ').map(OsString::from).collect()
}

fn translated(text: &str) -> Result<(GetArgs, Vec<String>), ExitError> {
    let line = CommandLine::parse(words(text).into())?;
    let (args, _) = translate::arguments(&line)?;
    let notes = translate::notes(&line, &args);
    Ok((args, notes))
}

#[test]
fn flags_become_those_of_get() {
    for (dfget, get) in [
        ("-u URL -o f -m MD5 -i x", "-o f --md5 MD5 --tag x"),
        (
            "--url=URL -bof -f a&b -e 1m30s",
            "-o f --filter a&b --timeout 90",
        ),
        ("-u URL -s 20M --totallimit 1g", "--local-limit 20971520"),
        (
            "URL --ratelimit 1.5KB -p source",
            "--local-limit 1536 --source-only",
        ),
        ("URL -O=f --ratelimit 0 --timeout 0s --md5=", "-o f"),
        ("URL -O e -O -f --digest md5:MD5", "-o=-f --digest md5:MD5"),
        (
            "URL -H A:b,c --header Range:bytes=1-2",
            "-H A:b,c --range 1-2",
        ),
        (
            "URL --filtered-query-param a --filtered-query-param=b",
            "--filter a&b",
        ),
        ("-e /run/d.sock -p 6 -l info URL --no-progress", "-q"),
        ("--notbs=true --application a --tag t -- URL", "--tag t\ta"),
    ] {
        let cli = Cli::try_parse_from(words(&format!("dfnode get URL {get}"))).unwrap();
        let Command::Get(expected) = cli.command else {
            panic!("a get")
        };
        let (args, _) = translated(dfget).unwrap();
        assert_eq!(format!("{args:?}"), format!("{expected:?}"), "{dfget}");
    }
}

#[test]
fn ignored_flags_are_named_once_without_values() {
    let is_ignored = |flag: &&flags::Flag| matches!(flag.meaning, flags::FlagEffect::Ignored(_));
    for flag in flags::FLAGS.iter().filter(is_ignored) {
        let value = if flag.value.is_empty() { "" } else { " hidden" };
        for name in flag.names.split(' ') {
            let (_, notes) = translated(&format!("{name}{value} {name}{value} URL")).unwrap();
            assert_eq!(notes.len(), 1, "{name}");
            assert!(notes[0].starts_with(&format!("ignoring {name}: ")));
            assert!(!notes[0].contains("hidden"));
        }
    }
}

#[test]
fn flags_that_cannot_be_honoured_are_refused() {
    for (line, said) in [
        ("URL --range 1-2 --original-offset", "conv=notrunc"),
        ("URL --md6 MD5", "--md6 is not a known flag"),
        ("URL --digest sha512:MD5", "not a sha512 digest"),
        ("URL --digest sha3:MD5", "--digest"),
        ("URL --digest crc32:1 --range 1-2", "cannot be used with"),
        (
            "s3://b/a --storage-access-key-id a",
            "--storage-access-key-secret",
        ),
        ("opencsg://a/b", "dfnode-source-opencsg"),
        ("URL URL", "one URL"),
        ("URL -O", "-O needs a value"),
        ("URL -s fast", "not a rate"),
        ("URL -e soon", "not a duration"),
        ("URL -p other", "p2p, cdn or source"),
    ] {
        let failure = translated(line).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage, "{line}");
        assert!(failure.error.to_string().contains(said), "{failure:?}");
    }
}
