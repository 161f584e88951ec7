//! Takes apart and builds the URLs of stores and hubs.

use percent_encoding::{
    AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode, utf8_percent_encode,
};
use url::Url;

use crate::request::auth::has_user_info;

/// All but the unreserved characters of RFC 3986, as the stores' signatures require.
const IN_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const IN_PATH: &AsciiSet = &IN_SEGMENT.remove(b'/');

/// The decoded parts of a URL.
pub(crate) struct DecodedUrl<const N: usize> {
    pub(crate) host: String,
    /// Without the first `/`.
    pub(crate) path: String,
    pub(crate) parameters: [Option<String>; N],
}

/// Takes `url` apart. Fails unless its query has only parameters with these `names`.
pub(crate) fn parse<const N: usize>(url: &Url, names: [&str; N]) -> Result<DecodedUrl<N>, String> {
    let scheme = url.scheme();
    if has_user_info(url) {
        let advice = match scheme {
            "hf" | "modelscope" => "; write a revision as OWNER/NAME@REVISION",
            _ => "",
        };
        return Err(format!("a {scheme}:// URL cannot hold a login{advice}"));
    }
    if url.fragment().is_some() {
        return Err("write `%23` for a `#` in a name".to_owned());
    }
    let mut parameters = [const { None }; N];
    for (name, value) in url.query_pairs() {
        let index = names.iter().position(|known| *known == name);
        let index = index.ok_or("write `%3F` for a `?` in a name")?;
        parameters[index] = Some(value.into_owned());
    }
    let path = url.path().strip_prefix('/').unwrap_or_default();
    let path = percent_decode_str(path).decode_utf8();
    let path = path.map_err(|_| "the name is not UTF-8; write `%25` for a `%` in it")?;
    // A server would take such a path for another.
    if path.split('/').any(|part| matches!(part, "." | "..")) {
        return Err("a name with `.` or `..` between slashes cannot be read".to_owned());
    }
    let host = url.host_str().filter(|host| !host.is_empty());
    Ok(DecodedUrl {
        host: host.ok_or("the URL names no host")?.to_owned(),
        path: path.into_owned(),
        parameters,
    })
}

/// Normalizes a server's URL, which need not have a scheme. The result has no final `/`.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    let scheme = if text.contains("://") { "" } else { "https://" };
    let url = Url::parse(&format!("{scheme}{text}")).ok();
    let is_plain = |url: &Url| {
        let has_more = has_user_info(url) || url.query().is_some() || url.fragment().is_some();
        is_web(url) && !has_more
    };
    let url = url.filter(is_plain);
    let url = url.ok_or("an endpoint is written http://HOST:PORT or https://HOST")?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Whether `url` is that of a web server. Only those may have different content for different callers.
pub fn is_web(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
}

/// Whether `text` can be the name of a bucket, an owner or a repository.
pub(crate) fn is_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && encode(text) == text
}

pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, IN_SEGMENT).to_string()
}

pub(crate) fn encode_path(text: &str) -> String {
    utf8_percent_encode(text, IN_PATH).to_string()
}

/// Undoes the encoding of a path.
pub fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Adds the `parameters` that have a value to `url`, which has no query.
pub(crate) fn with_query(url: &str, parameters: &[(&str, Option<&str>)]) -> Result<Url, String> {
    let mut url = Url::parse(url).map_err(|error| format!("invalid URL: {error}"))?;
    let pair = |(name, value): &(&str, Option<&str>)| Some(format!("{name}={}", encode((*value)?)));
    let query: Vec<_> = parameters.iter().filter_map(pair).collect();
    if !query.is_empty() {
        url.set_query(Some(&query.join("&")));
    }
    Ok(url)
}

/// The URL of `path` in `folder`, with the same query.
pub fn below(folder: &Url, path: &(impl AsRef<[u8]> + ?Sized)) -> Url {
    let mut url = folder.clone();
    let parent = folder
        .path()
        .strip_suffix('/')
        .unwrap_or_else(|| folder.path());
    url.set_path(&format!(
        "{parent}/{}",
        percent_encode(path.as_ref(), IN_PATH)
    ));
    url
}

/// Whether a parameter of the query has a name like that of a ticket, which may be valid for one request.
pub(crate) fn has_ticket(url: &Url) -> bool {
    const WORDS: [&str; 7] = ["auth", "code", "key", "once", "sig", "ticket", "token"];
    let mut names = url.query_pairs().map(|(name, _)| name.to_lowercase());
    names.any(|name| WORDS.iter().any(|word| name.contains(word)))
}
