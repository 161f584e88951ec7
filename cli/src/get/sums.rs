//! Parses published checksum files such as `SHA256SUMS` and `FILE.sha256`.

use dfnode_tracker::Digest;
use url::Url;

use super::name::unescape;

/// The largest such file that is read.
pub(super) const MAX_SUMS_BYTES: u64 = 16 * 1024 * 1024;

/// Why a checksum file yields no digest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum SumsError {
    /// It does not list the file, or is not a checksum file.
    #[error("it has no SHA-256, BLAKE3 or MD5 of `{name}`")]
    Absent {
        /// The file's name.
        name: String,
    },
    /// It has several files of that name in different folders.
    #[error("it has different checksums of `{name}`")]
    Ambiguous {
        /// The file's name.
        name: String,
    },
}

/// Finds the digest of the file at `url` in the text of the file of checksums at `sums`.
///
/// # Errors
/// If there is none, or more than one.
pub(super) fn find(text: &[u8], sums: &Url, url: &Url) -> Result<Digest, SumsError> {
    let text = dfnode_node::text::decode(text)
        // The digests are still readable, even if some names are not.
        .unwrap_or_else(|_| String::from_utf8_lossy(text).into_owned());
    let is_blake3 = unescape(sums.path()).to_ascii_lowercase().contains("b3");
    let lines: Vec<Line> = text
        .lines()
        .filter_map(|line| Line::read(line, is_blake3))
        .collect();
    let path = unescape(url.path());
    let name = path.rsplit('/').next().unwrap_or_default();
    let is_at_end = |full: &str| {
        path.strip_suffix(full)
            .is_some_and(|before| before.ends_with('/'))
    };
    let by = |is_it: &dyn Fn(&str) -> bool| -> Vec<Digest> {
        let found = lines.iter().filter(|line| is_it(&line.name));
        let mut found: Vec<Digest> = found.map(|line| line.digest.clone()).collect();
        // SHA-256 before BLAKE3 before MD5.
        found.sort_by_key(|digest| match digest {
            Digest::Sha256(_) => 0,
            Digest::Blake3(_) => 1,
            Digest::Md5(_) => 2,
        });
        found.dedup();
        found
    };
    let mut found = by(&is_at_end);
    if found.is_empty() {
        found = by(&|full| full.rsplit('/').next() == Some(name));
    }
    // `FILE.sha256` may hold the digest and nothing else.
    if let ([line], true) = (&lines[..], found.is_empty())
        && line.name.is_empty()
    {
        return Ok(line.digest.clone());
    }
    let name = name.to_owned();
    let Some(first) = found.first() else {
        return Err(SumsError::Absent { name });
    };
    let is_same_kind =
        |other: &&Digest| std::mem::discriminant(*other) == std::mem::discriminant(first);
    if found.iter().filter(is_same_kind).count() > 1 {
        return Err(SumsError::Ambiguous { name });
    }
    Ok(first.clone())
}

/// A digest and its file name, without a leading `./`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Line {
    digest: Digest,
    name: String,
}

impl Line {
    fn read(line: &str, is_blake3: bool) -> Option<Self> {
        let line = line.trim();
        // `sha256sum` marks lines with escaped names.
        let line = line.strip_prefix('\\').unwrap_or(line);
        Self::in_columns(line, is_blake3).or_else(|| Self::tagged(line))
    }

    /// `HEX  name`, `HEX *name`, or `HEX` alone.
    fn in_columns(line: &str, is_blake3: bool) -> Option<Self> {
        let (hex, name) = line.split_once([' ', '\t']).unwrap_or((line, ""));
        let kind = match hex.len() {
            32 => "md5",
            64 if is_blake3 => "blake3",
            64 => "sha256",
            _ => return None,
        };
        let name = name.trim_start();
        Some(Self {
            digest: digest(kind, hex)?,
            name: plain(name.strip_prefix('*').unwrap_or(name)),
        })
    }

    /// `SHA256 (name) = HEX`, as BSD and `openssl` write it.
    fn tagged(line: &str) -> Option<Self> {
        let (rest, hex) = line.rsplit_once('=')?;
        let (kind, name) = rest.trim_end().strip_suffix(')')?.split_once('(')?;
        let kind = match kind.trim().to_ascii_lowercase().as_str() {
            "sha256" | "sha2-256" | "sha-256" => "sha256",
            "blake3" => "blake3",
            "md5" => "md5",
            _ => return None,
        };
        Some(Self {
            digest: digest(kind, hex.trim())?,
            name: plain(name),
        })
    }
}

fn digest(kind: &str, hex: &str) -> Option<Digest> {
    format!("{kind}:{}", hex.to_ascii_lowercase()).parse().ok()
}

fn plain(name: &str) -> String {
    let mut name = name;
    while let Some(rest) = name.strip_prefix("./") {
        name = rest.trim_start_matches('/');
    }
    name.trim_start_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    const TWO: &str = "0000000000000000000000000000000000000000000000000000000000000002";

    #[expect(
        clippy::unwrap_in_result,
        reason = "what is wrong with the test itself is no result"
    )]
    fn found(text: &[u8]) -> Result<String, SumsError> {
        let url: Url = "https://h/pub/my%20file.iso?x".parse().expect("a URL");
        let sums = url.join("SHA256SUMS").expect("a URL");
        find(text, &sums, &url).map(|digest| digest.to_string())
    }

    #[test]
    fn common_checksum_formats_are_parsed() {
        let right = Ok(format!("sha256:{ONE}"));
        let other = format!("{TWO}  other.iso\r\n");
        for line in [
            format!("{ONE}  my file.iso"),
            format!("{ONE} *my file.iso"),
            format!("{ONE}  ./my file.iso"),
            format!("{}\tpub/my file.iso", ONE.to_uppercase()),
            format!("SHA256 (my file.iso) = {ONE}"),
            format!("SHA2-256(my file.iso)= {ONE}"),
        ] {
            let text = format!("# made today\r\n{other}{line}\r\n{other}");
            assert_eq!(found(text.as_bytes()), right, "{line}");
            let marked = [b"\xef\xbb\xbf", text.as_bytes()].concat();
            assert_eq!(found(&marked), right);
            let wide = text.encode_utf16().flat_map(u16::to_le_bytes);
            let wide: Vec<u8> = [0xff, 0xfe].into_iter().chain(wide).collect();
            assert_eq!(found(&wide), right);
        }
        assert_eq!(found(ONE.as_bytes()), right);
    }

    #[test]
    fn the_file_in_the_right_folder_counts() {
        let text = format!("{TWO}  old/my file.iso\n{ONE}  pub/my file.iso\n");
        assert_eq!(found(text.as_bytes()), Ok(format!("sha256:{ONE}")));
        let text = format!("{TWO}  a/my file.iso\n{ONE}  b/my file.iso\n");
        assert!(matches!(
            found(text.as_bytes()),
            Err(SumsError::Ambiguous { .. })
        ));
    }

    #[test]
    fn checksums_of_other_files_are_ignored() {
        for text in [
            format!("{ONE}  file.iso\n"),
            format!("{ONE}  my file.iso.torrent\n"),
            "<html>404</html>".to_owned(),
            String::new(),
            "\u{feff}".to_owned(),
        ] {
            assert!(
                matches!(found(text.as_bytes()), Err(SumsError::Absent { .. })),
                "{text}"
            );
        }
    }
}
