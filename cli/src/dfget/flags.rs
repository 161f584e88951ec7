//! The flags of Dragonfly's three `dfget` programs (1.x, 2.x in Go, 2.x in Rust), and what each means here.

use FlagEffect::{Ignored, Refused, Used};

/// What dfnode does with a flag.
#[derive(Debug, Clone, Copy)]
pub(super) enum FlagEffect {
    /// It has an effect, which the text describes.
    Used(&'static str),
    /// It cannot change the output. It is named on stderr with this reason.
    Ignored(&'static str),
    /// The output would be wrong without it, so the command fails with this advice.
    Refused(&'static str),
}

/// Flags with the same meaning.
#[derive(Debug)]
pub(super) struct Flag {
    /// Spellings, separated by spaces. The code uses the first.
    pub(super) names: &'static str,
    /// The value's name in the help. Empty for a switch.
    pub(super) value: &'static str,
    pub(super) meaning: FlagEffect,
}

const fn flag(names: &'static str, value: &'static str, meaning: FlagEffect) -> Flag {
    Flag {
        names,
        value,
        meaning,
    }
}

const NO_COUNTERPART: FlagEffect = Ignored("dfnode has no such setting");
const LOGS: FlagEffect = Ignored("set DFNODE_LOG_LEVEL to get a log on stderr");
const AS_GET: FlagEffect = Used("As for `dfnode get`");

#[rustfmt::skip]
pub(super) const FLAGS: &[Flag] = &[
    flag("--url -u", "URL", Used("The URL, which may also be given without a flag")),
    flag("--output -o -O", "PATH", Used("The output; missing folders are created")),
    flag("--overwrite", "", Used("Replace an existing file; this is the default")),
    flag("--md5 -m", "HEX", Used("Verify the file against this MD5 digest")),
    flag("--digest -d", "KIND:VALUE", Used("Verify the file: md5, sha1, sha256, sha512, blake3 or crc32")),
    flag("--tag --identifier -i", "TEXT", Used("Keep downloads of the same URL apart")),
    flag("--application", "TEXT", Used("Becomes part of the tag")),
    flag("--content-for-calculating-task-id", "TEXT", Used("Becomes part of the tag")),
    flag("--filter -f --filtered-query-param", "K1&K2", Used("Query parameters that do not select content; can be repeated")),
    flag("--header -H", "'K: V'", Used("A header for the source; can be repeated")),
    flag("--range", "A-B", Used("Download only these bytes")),
    flag("--cacerts", "FILE,...", Used("Also trust these certificates")),
    flag("--locallimit -s --ratelimit --limit --download-rate-limit", "RATE", Used("Bytes per second, such as 20M (20 MiB); 0 is no limit")),
    flag("--totallimit", "RATE", Used("Limits this download, not the host")),
    flag("--timeout -e --exceed", "TIME", Used("Give up on a file after this time; 0 is never")),
    flag("--pattern -p", "p2p|cdn|source", Used("`source` uses neither peers nor the cache")),
    flag("--showbar -b --show-progress", "", Used("Show progress; this is the default")),
    flag("--quiet -q --no-progress", "", Used("Show no progress")),
    flag("--recursive -r", "", Used("Download a folder")),
    flag("--list -l", "", Used("With -r: print the files instead of downloading them")),
    flag("--level", "COUNT", Used("With -r: the number of folder levels; 0 is all")),
    flag("--accept-regex", "REGEX", Used("With -r: only files whose URL matches")),
    flag("--reject-regex", "REGEX", Used("With -r: no files or folders whose URL matches")),
    flag("--include-files -I", "GLOB", Used("With -r: only these paths; can be repeated")),
    flag("--max-files --download-max-files", "COUNT", Used("With -r: fail if there are more files")),
    flag("--max-concurrent-requests --download-concurrent-count", "COUNT", Used("With -r: how many files to download at once")),
    flag("--storage-endpoint", "URL", Used("The object store's server")),
    flag("--storage-region", "NAME", Used("The bucket's region")),
    flag("--storage-access-key-id", "ID", Used("The key's id, or Azure's account")),
    flag("--storage-access-key-secret", "SECRET", Used("The key's secret; DFGET_STORAGE_ACCESS_KEY_SECRET keeps it out of the process list")),
    flag("--storage-session-token --storage-security-token", "TOKEN", Used("The token of a temporary key")),
    flag("--storage-credential-path", "FILE", Used("The key file of a Google service account")),
    flag("--hdfs-delegation-token", "TOKEN", Used("The token for HDFS")),
    flag("--hf-base-url", "URL", Used("Another hub for hf:// URLs")),
    flag("--hf-revision", "NAME", Used("The branch, tag or commit")),
    flag("--hf-token", "TOKEN", Used("The token for that hub")),
    flag("--ms-base-url", "URL", Used("Another hub for modelscope:// URLs")),
    flag("--ms-revision", "NAME", Used("The branch, tag or commit")),
    flag("--ms-token", "TOKEN", Used("The token for that hub")),
    flag("--data", "DIR", AS_GET),
    flag("--join", "HOST[:PORT]", AS_GET),
    flag("--cluster-key", "FILE", AS_GET),
    flag("--no-source", "", AS_GET),
    flag("--json", "", AS_GET),
    flag("--help -h", "", Used("Print this help")),
    flag("--version -V -v", "", Used("Print the version")),
    flag("--original-offset", "", Refused("write the range in place with `dfnode get URL --range A-B -o - | dd of=FILE seek=A oflag=seek_bytes conv=notrunc`")),
    flag("--node -n --scheduler --schedulers", "HOSTS", Ignored("there is no supernode or scheduler; hosts find each other, or use --join")),
    flag("--notbs --notbacksource --not-back-source --disable-back-source --disable-back-to-source", "", Ignored("without a supernode or seed peer, a downloading host reads the source; --no-source forbids that")),
    flag("--insecure", "", Ignored("certificates are always verified; trust this server's with --cacerts FILE")),
    flag("--force-hard-link", "", Ignored("the output is always a file of its own")),
    flag("--minrate", "RATE", Ignored("a slow download continues; limit it with --timeout")),
    flag("--expiretime", "TIME", Ignored("see `dfnode run --cache-ttl`")),
    flag("--alivetime", "TIME", Ignored("`dfnode run` uploads for as long as it runs")),
    flag("--ip --port", "VALUE", Ignored("see `dfnode run --listen`")),
    flag("--endpoint --daemon-sock --daemon-sock-path --home --workhome --datadir --cachedir", "PATH", Ignored("--data or DFNODE_DATA selects the node and its folder")),
    flag("--config -c --dfdaemon-config", "FILE", Ignored("Dragonfly's configuration is not read; see `dfnode config print`")),
    flag("--console --verbose --log-to-stdout", "", LOGS),
    flag("--log-level --logLevel --logdir --log-dir --log-max-files --dfdaemon-log-dir --dfdaemon-log-level --dfdaemon-log-max-files", "VALUE", LOGS),
    flag("--dfdaemon --transfer-from-dfdaemon --disablecdn", "", NO_COUNTERPART),
    flag("--priority -P --callsystem --clientqueue --piece-length --benchmark-rate --pprof-port --jaeger --service-name --dfdaemon-lock-path", "VALUE", NO_COUNTERPART),
    flag("--storage-insecure-skip-verify --hf-insecure-skip-verify", "VALUE", Ignored("certificates are always verified; trust this server's with --cacerts FILE")),
    flag("--storage-credential", "VALUE", Ignored("name Google's key file with --storage-credential-path")),
    flag("--storage-predefined-acl --csg-revision --csg-token --csg-base-url", "VALUE", NO_COUNTERPART),
];

/// The flags with an effect here that the Rust client also reads from `DFGET_NAME`.
pub(super) const FROM_ENVIRONMENT: &[&str] = &[
    "--timeout",
    "--tag",
    "--application",
    "--content-for-calculating-task-id",
    "--overwrite",
    "--no-progress",
    "--max-files",
    "--max-concurrent-requests",
    "--storage-endpoint",
    "--storage-region",
    "--storage-access-key-id",
    "--storage-access-key-secret",
    "--storage-session-token",
    "--storage-security-token",
    "--storage-credential-path",
    "--hdfs-delegation-token",
    "--hf-base-url",
    "--hf-revision",
    "--hf-token",
    "--ms-base-url",
    "--ms-revision",
    "--ms-token",
];

/// Looks up `name`. The versions disagree on three letters, and the `value` that follows tells which is meant.
pub(super) fn find(name: &str, value: &str) -> Option<&'static Flag> {
    let is_number = value.parse::<i64>().is_ok();
    let name = match name {
        "-e" if value.contains('/') || value.contains(".sock") => "--endpoint",
        "-p" if is_number => "--priority",
        "-l" if is_number => "--level",
        "-l" if !value.is_empty() && value.parse::<tracing::Level>().is_ok() => "--log-level",
        name => name,
    };
    FLAGS.iter().find(|flag| flag.is_named(name))
}

impl Flag {
    pub(super) fn is_named(&self, name: &str) -> bool {
        self.names.split(' ').any(|known| known == name)
    }
}

const HELP_HEAD: &str = "\
Examples:
  dfget -u https://example.org/a.iso -o /tmp/a.iso   # as with Dragonfly 1.x
  dfget https://example.org/a.iso -O /tmp/a.iso      # as with Dragonfly 2.x
  dfget -r https://example.org/models/ -O models     # a folder

Download through dfnode with the flags of Dragonfly's dfget. A flag that has no
effect here is accepted and named on stderr.

Usage: dfget [OPTIONS] [URL]

Options:";

/// The text of `dfget --help`.
pub(super) fn help() -> String {
    let mut lines = vec![HELP_HEAD.to_owned()];
    for flag in FLAGS {
        if let Used(text) = flag.meaning {
            let usage = format!("{} {}", flag.names.replace(' ', ", "), flag.value);
            lines.push(format!("  {}\n          {text}", usage.trim_end()));
        }
    }
    format!("{}\n\n{}", lines.join("\n"), crate::exit::HELP)
}
