//! Parses published checksum files such as `SHA256SUMS` and `FILE.sha256`.
//!
//! A name such as `B3SUMS` or `FILE.blake3` marks the digests as BLAKE3. If several lines fit the end of the URL's
//! path, the one with the longest path counts.

use std::collections::BTreeSet;

use crate::checksum::{Algorithm, Checksum};

/// The most bytes that are read of such a file.
pub(in crate::get) const MAX_SUMS_BYTES: u64 = 16 * 1024 * 1024;

/// Parts of file names that announce an unsupported algorithm whose digests look like those of a supported one.
const UNSUPPORTED: &[&str] = &["b2", "blake2", "blake2b", "blake2s", "sha3"];

/// Why a checksum file yields no digest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(in crate::get) enum SumsError {
    /// It does not list the file, or is not a checksum file.
    #[error("it has no SHA-256, SHA-512, SHA-384, SHA-1, BLAKE3 or MD5 of `{name}`")]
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
    /// The part that was read does not list the file.
    #[error("it is too long: over {MAX_SUMS_BYTES} bytes; give the digest with --digest")]
    TooLong,
}

/// Finds the digest of the file at the decoded URL path `path` in `text`, the checksum file named `sums`.
///
/// # Errors
/// If there is none, or more than one.
pub(in crate::get) fn find(text: &[u8], sums: &str, path: &str) -> Result<Checksum, SumsError> {
    let is_cut = text.len() as u64 > MAX_SUMS_BYTES;
    let mut text = dfnode_node::text::decode(text)
        // The digests are still readable, even if some names are not.
        .unwrap_or_else(|_| String::from_utf8_lossy(text).into_owned());
    if is_cut {
        text.truncate(text.rfind('\n').unwrap_or(0));
    }
    let bare = DefaultAlgorithm::of(sums);
    let lines: Vec<Line> = unwrapped(&text)
        .iter()
        .filter_map(|line| Line::read(line, bare))
        .collect();
    let name = path.rsplit('/').next().unwrap_or_default();
    let is_at_end = |full: &str| {
        let before = path.strip_suffix(full).filter(|_| !full.is_empty());
        before.is_some_and(|before| before.ends_with('/'))
    };
    let by = |is_it: &dyn Fn(&str) -> bool| -> BTreeSet<&Checksum> {
        let found = lines.iter().filter(|line| is_it(&line.name));
        found.map(|line| &line.digest).collect()
    };
    let names = lines.iter().map(|line| line.name.as_str());
    let longest = names
        .filter(|&full| is_at_end(full))
        .max_by_key(|full| full.len());
    let mut found = by(&|full| Some(full) == longest);
    if found.is_empty() {
        found = by(&|full| !name.is_empty() && full.rsplit('/').next() == Some(name));
    }
    // `FILE.sha256` may hold digests and nothing else.
    if found.is_empty() && !is_cut && lines.iter().all(|line| line.name.is_empty()) {
        found = by(&|_| true);
    }
    let name = name.to_owned();
    let mut found = found.into_iter();
    match (found.next(), found.next()) {
        (None, _) if is_cut => Err(SumsError::TooLong),
        (None, _) => Err(SumsError::Absent { name }),
        (Some(best), Some(next)) if best.algorithm == next.algorithm => {
            Err(SumsError::Ambiguous { name })
        }
        (Some(best), _) => Ok(best.clone()),
    }
}

/// Splits a text into lines, and joins the groups of digits that `gpg --print-md` wraps behind `name:`.
fn unwrapped(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut is_open = false;
    for line in text
        .split(['\n', '\r'])
        .filter(|line| !line.trim().is_empty())
    {
        let is_groups = |text: &str| {
            let mut groups = text.split_whitespace();
            groups
                .all(|group| group.len() <= 8 && group.bytes().all(|byte| byte.is_ascii_hexdigit()))
        };
        if let Some(last) = lines.last_mut().filter(|_| is_open && is_groups(line)) {
            last.push_str(line);
        } else {
            is_open = line
                .rsplit_once(':')
                .is_some_and(|(_, rest)| is_groups(rest));
            lines.push(line.to_owned());
        }
    }
    lines
}

/// What digits without an algorithm stand for, according to the checksum file's name.
#[derive(Debug, Clone, Copy)]
enum DefaultAlgorithm {
    ByLength,
    Blake3,
    Unsupported,
}

impl DefaultAlgorithm {
    fn of(sums: &str) -> Self {
        let name = sums
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase();
        // The last word wins, because the checksum of `app-b3.iso` is in `app-b3.iso.sha256`.
        let mut words = name.rsplit(|c: char| !c.is_ascii_alphanumeric());
        let named = words.find_map(|word| {
            let word = word.trim_end_matches("sums").trim_end_matches("sum");
            match Algorithm::named(word) {
                Some(Algorithm::Blake3) => Some(Self::Blake3),
                Some(_) => Some(Self::ByLength),
                None => UNSUPPORTED.contains(&word).then_some(Self::Unsupported),
            }
        });
        named.unwrap_or(Self::ByLength)
    }

    /// Reads `HEX` or `ALGORITHM:HEX`.
    fn read(self, word: &str) -> Option<Checksum> {
        let word = word.trim_matches('"');
        match (word.split_once(':'), self) {
            (Some((name, value)), _) => Checksum::new(Algorithm::named(name)?, value),
            (None, Self::Blake3) if word.len() == 64 => Checksum::new(Algorithm::Blake3, word),
            (None, Self::ByLength | Self::Blake3) => Checksum::bare(word),
            (None, Self::Unsupported) => None,
        }
    }
}

/// A digest and its file name, which may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Line {
    digest: Checksum,
    name: String,
}

impl Line {
    fn read(line: &str, bare: DefaultAlgorithm) -> Option<Self> {
        let line = line.trim();
        if line.starts_with('#') {
            return None;
        }
        // `sha256sum` marks lines with escaped names.
        let escaped = line.strip_prefix('\\');
        let line = escaped.unwrap_or(line);
        let (digest, name) = digest_first(line, bare)
            .or_else(|| tagged(line))
            .or_else(|| algorithm_first(line))
            .or_else(|| name_first(line, bare))?;
        let name = match escaped {
            Some(_) => name.replace("\\\\", "\\"),
            // Windows separates folders with backslashes.
            None => name.replace('\\', "/"),
        };
        let name = plain(&name).to_owned();
        Some(Self { digest, name })
    }
}

fn first_word(line: &str) -> (&str, &str) {
    let is_gap = |c: char| c.is_whitespace() || c == ',' || c == ';';
    let (word, rest) = line.split_once(is_gap).unwrap_or((line, ""));
    (word, rest.trim_start())
}

/// `HEX  name`, `HEX *name`, or `HEX` alone.
fn digest_first(line: &str, bare: DefaultAlgorithm) -> Option<(Checksum, &str)> {
    let (word, name) = first_word(line);
    Some((bare.read(word)?, name.strip_prefix('*').unwrap_or(name)))
}

/// `SHA256 (name) = HEX`, as BSD and `openssl` write it.
fn tagged(line: &str) -> Option<(Checksum, &str)> {
    let (algorithm, rest) = line.split_once('(')?;
    let (name, value) = rest.rsplit_once(')')?;
    let value = value.trim_start().strip_prefix('=')?;
    Some((Checksum::new(Algorithm::named(algorithm)?, value)?, name))
}

/// `SHA256  HEX  name`, as PowerShell writes it in a table or as CSV, or `SHA256: HEX`.
fn algorithm_first(line: &str) -> Option<(Checksum, &str)> {
    let (algorithm, rest) = first_word(line);
    let (value, name) = first_word(rest);
    let algorithm = Algorithm::named(algorithm.trim_matches(['"', ':']))?;
    Some((Checksum::new(algorithm, value.trim_matches('"'))?, name))
}

/// `name: HEX`, whose digits may be in groups, or `name  HEX`.
fn name_first(line: &str, bare: DefaultAlgorithm) -> Option<(Checksum, &str)> {
    let grouped = line.rsplit_once(':').and_then(|(name, groups)| {
        let digits: String = groups.split_whitespace().collect();
        Some((bare.read(&digits)?, name))
    });
    grouped.or_else(|| {
        let (name, word) = line.rsplit_once(char::is_whitespace)?;
        Some((bare.read(word)?, name))
    })
}

/// Removes quotes and a leading `./`. Tools that read stdin name no file.
fn plain(name: &str) -> &str {
    let mut name = name.trim().trim_matches('"');
    while let Some(rest) = name.strip_prefix("./") {
        name = rest.trim_start_matches('/');
    }
    match name {
        "-" | "stdin" => "",
        _ => name.trim_start_matches('/'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    const TWO: &str = "0000000000000000000000000000000000000000000000000000000000000002";

    fn found(text: &[u8]) -> Result<String, SumsError> {
        find(text, "/ab3/SHA256SUMS", "/pub/my file.iso").map(|digest| digest.to_string())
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
            format!("sha256:{ONE}  my file.iso"),
            format!("SHA256    {ONE}    C:\\pub\\my file.iso"),
            format!("\"SHA256\",\"{ONE}\",\"C:\\my file.iso\""),
            format!("my file.iso  {ONE}"),
            format!(
                "my file.iso: {}\n   {}",
                grouped(&ONE[..32]),
                grouped(&ONE[32..])
            ),
            format!("MD5 (my file.iso) = {}\r{ONE}  my file.iso", &TWO[..32]),
        ] {
            let text = format!("# made today\r\n{other}{line}\r\n{other}");
            assert_eq!(found(text.as_bytes()), right, "{line}");
            let marked = [b"\xef\xbb\xbf", text.as_bytes()].concat();
            assert_eq!(found(&marked), right);
            let wide = text.encode_utf16().flat_map(u16::to_le_bytes);
            let wide: Vec<u8> = [0xff, 0xfe].into_iter().chain(wide).collect();
            assert_eq!(found(&wide), right);
        }
        for alone in [
            ONE.to_owned(),
            format!("{ONE}  -\n"),
            format!("SHA2-256(stdin)= {ONE}\n"),
            format!(
                "SHA256 hash of a.iso:\r\n{ONE}\r\nCertUtil: -hashfile command completed successfully.\r\n"
            ),
        ] {
            assert_eq!(found(alone.as_bytes()), right, "{alone}");
        }
    }

    fn grouped(digits: &str) -> String {
        [0, 8, 16, 24].map(|at| &digits[at..at + 8]).join(" ")
    }

    #[test]
    fn length_and_file_name_tell_the_algorithm() {
        let long = ONE.repeat(2);
        for (sums, digits, expected) in [
            ("SHA512SUMS", &*long, Some(Algorithm::Sha512)),
            ("checksums.txt", &ONE[..40], Some(Algorithm::Sha1)),
            ("B3SUMS", ONE, Some(Algorithm::Blake3)),
            ("a.blake3", ONE, Some(Algorithm::Blake3)),
            ("a-b3.sha256", ONE, Some(Algorithm::Sha256)),
            ("b2sums.txt", &long, None),
        ] {
            let found = find(format!("{digits}  a").as_bytes(), sums, "/a");
            assert_eq!(found.ok().map(|it| it.algorithm), expected, "{sums}");
        }
    }

    #[test]
    fn the_file_in_the_right_folder_counts() {
        let text = format!("{TWO}  my file.iso\n{ONE}  pub/my file.iso\n");
        assert_eq!(found(text.as_bytes()), Ok(format!("sha256:{ONE}")));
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
