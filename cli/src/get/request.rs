//! Builds the request to the node from the arguments of `dfnode get`.

pub(crate) mod for_jobs;
pub(super) mod netrc;
pub(crate) mod preparer;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dfnode_node::get::{Auth, Fetch, GetRequest, SourcePolicy, check_header_count};
use dfnode_node::traces::TraceParent;
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::hubs::HubPath;
use dfnode_source::is_web;
use dfnode_source::share::DigestAddress;
use url::Url;

use self::netrc::Login;
use crate::args::{GetArgs, GetOptions, NetrcArgs, RemoteStoreArgs};
use crate::checksum::Checksum;
use crate::config::certificates;
use crate::exit::{Exit, ExitError};
use crate::value_parsers::Header;
use crate::{print, text_file};

/// Builds the request for `url`. `options` are already merged with the configuration file.
pub(super) fn build(args: &GetArgs, options: &GetOptions, url: &Url) -> Result<Fetch, ExitError> {
    for_url(&template(args, options)?, &args.netrc, url)
}

/// Returns `template` for `url`, with the login that the URL or the netrc file has for it.
pub(super) fn for_url(template: &Fetch, netrc: &NetrcArgs, url: &Url) -> Result<Fetch, ExitError> {
    let mut request = template.clone();
    request.url = url.clone();
    if !is_web(url) {
        return Ok(request);
    }
    let in_url = take_login(&mut request.url);
    let is_in_url = in_url.is_some();
    let login = netrc::login(netrc, &request.url, in_url);
    if let Some(Login { user, password }) =
        login.map_err(|error| ExitError::new(Exit::Usage, error))?
    {
        let is_other = |(name, _): &(String, String)| !name.eq_ignore_ascii_case("authorization");
        // An explicit `Authorization` header takes precedence over the netrc file.
        if is_in_url || request.headers.iter().all(is_other) {
            request = request.with_auth(Auth::Basic { user, password });
            if let Some(Auth::Certificate { pem, .. }) = template.auth().cloned() {
                let with = request.auth().cloned().map(Box::new);
                request = request.with_auth(Auth::Certificate { pem, with });
            }
        }
    }
    Ok(request)
}

/// Returns `request` as that for the successor of the share `base`.
pub(super) fn after(request: Fetch, base: Option<DigestAddress>) -> Fetch {
    match base {
        Some(base) => request.after(base.url()),
        None => request,
    }
}

/// Builds a request with all that `args` say of every URL. It reads each file once, because that may be a pipe.
pub(super) fn template(args: &GetArgs, options: &GetOptions) -> Result<Fetch, ExitError> {
    let mut request = with_options(&args.header, options)?;
    if args.cert.is_some() {
        let texts = args
            .cert
            .iter()
            .chain(&args.key)
            .map(|path| text_file::read(path));
        let texts: Result<Vec<_>, _> = texts.collect();
        let pem = texts
            .map_err(|error| ExitError::new(Exit::Usage, error))?
            .join("\n");
        request = request.with_auth(Auth::Certificate { pem, with: None });
    }
    request.range = args.range.map(|range| (range.first, range.last));
    request.source = match (args.no_source, args.source_only) {
        (true, _) => SourcePolicy::Never,
        (_, true) => SourcePolicy::Only,
        (false, false) => SourcePolicy::Auto,
    };
    // The node applies such headers to downloads. This covers listings, and a daemon of an older release.
    if request.max_age_of_headers() == Some(Duration::ZERO) {
        request.max_age = Some(Duration::ZERO);
    }
    // Every kind of output can be written sequentially, so the node may use a pipe.
    request.pipe = true;
    if let Some(checksum) = args.checksum() {
        expect(&mut request, checksum);
    }
    Ok(request)
}

/// The part of a [`template`] that a job has too.
pub(super) fn with_options(header: &[String], options: &GetOptions) -> Result<Fetch, ExitError> {
    let mut request = Fetch::new("about:blank".parse()?);
    request.headers = headers(header)?;
    check_header_count(&request.headers)?;
    continue_trace(&mut request);
    request.filter = options.filter.clone().map_or_default(|filter| filter.0);
    request.tag = options.tag.clone().unwrap_or_default();
    request.max_age = options.max_age.map(|span| span.0);
    request.local_limit = options.local_limit.as_ref().map(|rate| rate.bytes.get());
    request.timeout = options.timeout.map(|span| span.0);
    let cacert = options.cacert.as_deref().map(certificates).transpose();
    request.cacert = cacert.map_err(|error| ExitError::new(Exit::Usage, error))?;
    Ok(request)
}

/// Refuses a command that would send the credential of one store to another.
pub(super) fn check_one_store(store: &RemoteStoreArgs, urls: &[Url]) -> Result<(), ExitError> {
    let stores = || {
        urls.iter()
            .filter(|url| !is_web(url) && url.scheme() != FILE_SCHEME)
    };
    let schemes: BTreeSet<_> = stores().map(Url::scheme).collect();
    let hdfs = stores().filter(|url| url.scheme().ends_with("hdfs"));
    let name_nodes: BTreeSet<_> = hdfs.map(Url::host_str).collect();
    let is_named = store.endpoint.is_some() || store.revision.is_some();
    if is_named && schemes.len() > 1 {
        return Err(ExitError::usage(
            "--endpoint and --revision are for URLs of one scheme; download the others with a separate command",
        ));
    }
    if name_nodes.len() > 1 {
        return Err(ExitError::usage(
            "the URLs name several HDFS hosts, which would all get one credential; download them with separate commands",
        ));
    }
    print::warnings(revision_warning(store, urls));
    Ok(())
}

/// The warning for a `--revision` that overrides a URL's own, or has no effect.
pub(super) fn revision_warning(store: &RemoteStoreArgs, urls: &[Url]) -> Option<&'static str> {
    let revision = store.revision.as_ref()?;
    for url in urls {
        // A file's name may have an `@` too.
        if let Some(Ok(place)) = HubPath::of(url)
            && url.path().matches('@').count() > place.path.matches('@').count()
            && place.revision != *revision
        {
            return Some(
                "the URL and --revision name different revisions; that of --revision is used",
            );
        }
    }
    let ignores_it = |url: &Url| is_web(url) || [FILE_SCHEME, "dfnode"].contains(&url.scheme());
    urls.iter().all(ignores_it).then_some(
            "--revision is ignored: it applies only to URLs of hubs and stores, such as hf:// and s3://",
    )
}

/// Passes on the span that a build or a job names in `TRACEPARENT`, unless a header names one.
fn continue_trace(request: &mut Fetch) {
    let named = std::env::var("TRACEPARENT")
        .ok()
        .filter(|_| request.trace_parent().is_none());
    let is_valid =
        |text: &String| TraceParent::parse(text).is_some() && !text.contains(char::is_control);
    let header = named
        .filter(is_valid)
        .map(|text| (TraceParent::HEADER.to_owned(), text));
    request.headers.extend(header);
}

/// Makes the node check `checksum`, or else prepares `request` for a check by this process.
pub(super) fn expect(request: &mut GetRequest, checksum: &Checksum) {
    request.digest = checksum.for_node();
    if request.digest.is_none() {
        // The check reads the bytes a second time.
        request.pipe = false;
        // The node cannot tell from this digest whether its cached version is the wanted one.
        if request.source != SourcePolicy::Never {
            request.max_age = Some(Duration::ZERO);
        }
    }
}

fn headers(words: &[String]) -> Result<Vec<(String, String)>, ExitError> {
    let mut headers = Vec::new();
    for word in words {
        let Some(path) = word.strip_prefix('@') else {
            headers.push(header(word)?);
            continue;
        };
        let text = text_file::read(Path::new(path));
        let text = text.map_err(|error| ExitError::new(Exit::Usage, error))?;
        for (number, line) in text.lines().enumerate() {
            if line.trim().is_empty() || line.starts_with('#') {
                continue;
            }
            let read = header(line).map_err(|failure| {
                let place = format!("{path}, line {}", number + 1);
                ExitError::new(failure.exit, failure.error.context(place))
            });
            headers.push(read?);
        }
    }
    Ok(headers)
}

fn header(text: &str) -> Result<(String, String), ExitError> {
    let header: Header = text
        .parse()
        .map_err(|error| ExitError::new(Exit::Usage, error))?;
    if header.name.eq_ignore_ascii_case("range") {
        let what =
            "a `Range` header is not sent: write `--range FIRST-LAST` for a part of the file";
        return Err(ExitError::usage(what));
    }
    Ok((header.name, header.value))
}

/// Takes `user:password@` out of the URL.
fn take_login(url: &mut Url) -> Option<Login> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let user = super::output::default_name::unescape(url.username());
    let password = super::output::default_name::unescape(url.password().unwrap_or_default());
    // These fail only for URLs without a host, which are refused earlier.
    let _ = url.set_username("");
    let _ = url.set_password(None);
    Some(Login { user, password })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};

    #[test]
    fn a_revision_that_overrides_the_url_gets_a_warning() {
        let store = RemoteStoreArgs {
            revision: Some("dev".to_owned()),
            ..RemoteStoreArgs::default()
        };
        let agrees = |url: &str| revision_warning(&store, &[url.parse().unwrap()]).is_none();
        assert!(agrees("hf://team/model@dev/a"));
        assert!(agrees("hf://team/model/a@2x.png"));
        assert!(!agrees("hf://team/model@main/a"));
    }

    fn build_of(words: &[&str]) -> Result<GetRequest, ExitError> {
        let cli =
            Cli::try_parse_from([&["dfnode", "get"], words].concat()).map_err(ExitError::from)?;
        let Command::Get(args) = cli.command else {
            panic!("a get")
        };
        let request = build(&args, &args.options, &args.urls[0])?.to_get_request();
        request.ok_or_else(|| ExitError::usage("an older daemon would refuse this"))
    }

    #[test]
    fn every_flag_reaches_the_request() {
        let md5 = "d41d8cd98f00b204e9800998ecf8427e";
        let request = build_of(&[
            "http://host/a",
            "-H",
            "A: b",
            "-H",
            "C:d",
            "--md5",
            md5,
            "--local-limit",
            "10M",
            "--timeout",
            "5m",
            "--filter",
            "k1&k2",
            "--tag",
            "t",
            "--max-age",
            "0",
            "--no-source",
        ]);
        let request = request.map_err(|failure| failure.error).unwrap();
        assert_eq!(
            request.headers,
            [
                ("A".to_owned(), "b".to_owned()),
                ("C".to_owned(), "d".to_owned())
            ]
        );
        assert_eq!(request.digest.unwrap().to_string(), format!("md5:{md5}"));
        assert_eq!(request.local_limit, Some(10_000_000));
        assert_eq!(request.timeout.unwrap().as_secs(), 300);
        assert_eq!(request.filter, ["k1", "k2"]);
        assert_eq!(request.tag, "t");
        assert_eq!(request.max_age.unwrap().as_secs(), 0);
        assert_eq!(request.source, SourcePolicy::Never);
    }

    #[test]
    fn a_range_is_passed_on() {
        let range = |text| {
            build_of(&["http://host/a", "--range", text])
                .map_err(|failure| failure.error)
                .unwrap()
                .range
        };
        assert_eq!(range("5-9"), Some((5, Some(9))));
        assert_eq!(range("5-"), Some((5, None)));
    }

    #[test]
    fn credentials_in_the_url_become_a_header() {
        let request = build_of(&["https://me:pa%3Ass@host/a"])
            .map_err(|failure| failure.error)
            .unwrap();
        assert_eq!(request.url.as_str(), "https://host/a");
        assert_eq!(
            request.headers,
            [("authorization".to_owned(), "Basic bWU6cGE6c3M=".to_owned())]
        );
    }

    #[test]
    fn headers_are_read_from_files() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("headers");
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            let file = format!("@{}", path.display());
            let request = build_of(&["http://host/a", "-H", &file, "-H", "C: d"]);
            request
                .map(|request| request.headers)
                .map_err(|failure| format!("{:#}", failure.error))
        };
        let headers = [("A", "b"), ("E", "f"), ("C", "d")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(read("\u{feff}# mine\r\nA: b\r\n\r\nE: f").unwrap(), headers);
        let error = read("A: b\nsecret").unwrap_err();
        assert!(error.contains("headers, line 2: "), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }

    #[test]
    fn a_typed_authorization_wins_over_the_netrc() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("netrc").display().to_string();
        std::fs::write(&path, "default login me password pa:ss").unwrap();
        let authorization = |words: &[&str]| {
            let words = [&["https://host/a", "--netrc-file", &path], words].concat();
            let request = build_of(&words).map_err(|failure| failure.error).unwrap();
            request.headers[0].1.clone()
        };
        assert_eq!(authorization(&[]), "Basic bWU6cGE6c3M=");
        assert_eq!(
            authorization(&["-H", "authorization: Bearer a"]),
            "Bearer a"
        );
    }

    #[test]
    fn an_invalid_header_is_not_echoed() {
        let failure = build_of(&["http://host/a", "-H", "secret"]).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(!format!("{:#}", failure.error).contains("secret"));
    }

    #[test]
    fn a_range_header_error_suggests_the_flag() {
        let failure = build_of(&["http://host/a", "-H", "range: bytes=0-1"]).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.error.to_string().contains("--range"));
    }

    #[test]
    fn too_many_headers_are_a_usage_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "A: b\n".repeat(40_000)).unwrap();
        let file = format!("@{}", file.path().display());
        let failure = build_of(&["http://host/a", "-H", &file]).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.error.to_string().contains("too many"));
    }

    #[test]
    fn conflicting_or_invalid_flags_are_refused() {
        let digest = format!("sha256:{}", "0".repeat(64));
        for words in [
            &["--no-source", "--source-only"][..],
            &[
                "--digest",
                &digest,
                "--md5",
                "d41d8cd98f00b204e9800998ecf8427e",
            ],
            &["--digest", &digest, "--range", "0-1"],
            &["--digest", "sha256:00"],
            &["--range", "9-1"],
            &["--local-limit", "fast"],
            &["--cacert", "/nonexistent"],
        ] {
            assert!(
                build_of(&[&["http://host/a"], words].concat()).is_err(),
                "{words:?}"
            );
        }
    }
}
