//! Runs a program `dfnode-source-SCHEME` as the caller. docs/reference/stores.md has its protocol.

use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{env, io};

use dfnode_source::caller_source::helper as link;
use dfnode_source::caller_source::helper::{MAX_TEXT_BYTES, Question, Reply, TIME_LIMIT};
use dfnode_source::{Entry, Page, below, file_name_encoding};
use dfnode_tracker::SourceFailure;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::timeout;
use url::Url;

/// The limit on the listing of one folder.
const MAX_LISTING_BYTES: u64 = 64 * 1024 * 1024;

/// The program for a scheme.
#[derive(Debug, Clone)]
pub struct SchemeProgram(PathBuf);

impl SchemeProgram {
    /// Searches `PATH`, except for its relative folders: a download may have put a program there.
    pub fn find(scheme: &str) -> Option<Self> {
        let (name, folders) = (link::program_name(scheme), env::var_os("PATH")?);
        let is_program = |path: &PathBuf| {
            let found = path.metadata();
            path.is_absolute()
                && found.is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
        };
        let mut paths = env::split_paths(&folders).map(|folder| folder.join(&name));
        paths.find(is_program).map(Self)
    }

    /// The program's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns a socket for the node, and the work of answering its questions about `url`.
    ///
    /// # Errors
    /// If no socket can be made.
    pub fn serve(self, url: Url) -> io::Result<(OwnedFd, impl Future<Output = ()>)> {
        let (ours, theirs) = UnixStream::pair()?;
        let work = async move {
            let answer = |question| {
                let (helper, url) = (&self, url.as_str());
                async move {
                    match question {
                        Question::Describe => {
                            helper.run(&["describe", url], MAX_TEXT_BYTES as u64).await
                        }
                        Question::Read(range) => {
                            let length = range.end - range.start;
                            let numbers = [range.start, length].map(|number| number.to_string());
                            helper
                                .run(&["read", url, &numbers[0], &numbers[1]], length)
                                .await
                        }
                    }
                }
            };
            // It ends only when the node has hung up.
            let _ = link::serve(ours, answer).await;
        };
        Ok((theirs.into_std()?.into(), work))
    }

    /// Lists `folder`.
    ///
    /// # Errors
    /// If the program fails, or a line is malformed.
    #[dfnode_base::compiled_once]
    pub async fn list(&self, folder: &Url) -> Result<Page, SourceFailure> {
        let text = link::outcome(
            self.run(&["list", folder.as_str()], MAX_LISTING_BYTES)
                .await,
        )?;
        let entry = |line: &[u8]| {
            let mut words = line.splitn(3, |byte| *byte == b' ');
            let words = [words.next()?, words.next()?, words.next()?];
            let ([length, version, name], url) =
                (words.map(file_name_encoding::text), below(folder, words[2]));
            if name.ends_with('/') {
                return Some(Entry::new(&name, url));
            }
            Some(link::description(&format!("{length} {version}"))?.entry(&name, url))
        };
        let entries: Option<Vec<_>> = text
            .split(|byte| *byte == b'\n')
            .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
            .filter(|line| !line.is_empty())
            .map(entry)
            .collect();
        let what = format!(
            "{} must answer `list` with lines of LENGTH VERSION NAME",
            self.0.display()
        );
        Ok(Page::new(
            entries.ok_or(SourceFailure::Final { what })?,
            None,
        ))
    }

    async fn run(&self, words: &[&str], limit: u64) -> Reply {
        let outcome = timeout(TIME_LIMIT, self.output(words, limit)).await;
        let (code, message) = match outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        {
            Ok((0, output, _)) => return (0, output),
            Ok((code, _, said)) => {
                let said = String::from_utf8_lossy(&said);
                let last = said.lines().rfind(|line| !line.trim().is_empty());
                (
                    code,
                    last.map_or_else(|| format!("exit code {code}"), str::to_owned),
                )
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => (
                1,
                "its first line names no interpreter that exists, or ends in CRLF".to_owned(),
            ),
            Err(error) => (1, error.to_string()),
        };
        let mut message = format!("{} {}: {message}", self.0.display(), words[0]).into_bytes();
        message.truncate(MAX_TEXT_BYTES);
        (code, message)
    }

    /// Returns the exit code, stdout and stderr.
    async fn output(&self, words: &[&str], limit: u64) -> io::Result<(u8, Vec<u8>, Vec<u8>)> {
        let mut command = Command::new(&self.0);
        command
            .args(words)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let (output, said) = (child.stdout.take(), child.stderr.take());
        let (output, said) = tokio::try_join!(read(output, limit), read(said, MAX_LISTING_BYTES))?;
        let code = child
            .wait()
            .await?
            .code()
            .and_then(|code| u8::try_from(code).ok());
        Ok((code.unwrap_or(1), output, said))
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>, limit: u64) -> io::Result<Vec<u8>> {
    let (pipe, mut bytes) = (pipe.ok_or(io::ErrorKind::BrokenPipe)?, Vec::new());
    if pipe.take(limit + 1).read_to_end(&mut bytes).await? as u64 > limit {
        return Err(io::Error::other(format!(
            "it prints more than {limit} bytes"
        )));
    }
    Ok(bytes)
}
