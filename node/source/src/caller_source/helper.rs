//! The socket between a node and the caller that runs a helper program for it.
//!
//! The node sends a [`Question`] and waits for its [`Reply`], one at a time. The program's own protocol is in the manual.

use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use dfnode_base::untrusted_fd::UntrustedFd;
use dfnode_tracker::SourceFailure;
use rustix::net::sockopt::socket_domain;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, recv, send};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::response::failure::{SourceFuture, final_, transient};
use crate::unconditional_ranges::{FileStat, MAX_CHUNK_BYTES, RangeReadable};

/// How long a helper may take for one question.
pub const TIME_LIMIT: Duration = Duration::from_mins(2);
/// The limit on a description or a message.
pub const MAX_TEXT_BYTES: usize = 4096;
/// Stands for [`Question::Describe`] in the place of an offset.
const DESCRIBE: u64 = u64::MAX;

/// The name of the program that reads URLs of `scheme`.
pub fn program_name(scheme: &str) -> String {
    format!("dfnode-source-{scheme}")
}

/// Parses `LENGTH VERSION`.
pub fn description(text: &str) -> Option<FileStat> {
    let (length, version) = text.trim().split_once(' ')?;
    let version = Some(version.trim()).filter(|it| !it.contains('\n'))?;
    Some(FileStat::new(length.parse().ok()?, version))
}

/// What the node asks. It travels as two numbers of eight bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// The reply is the file's [`description`].
    Describe,
    /// The reply is these bytes.
    Read(Range<u64>),
}

/// The program's exit code, and its output or else its message. They travel as a byte, eight bytes of length, and those
/// bytes.
pub type Reply = (u8, Vec<u8>);

/// Interprets a reply.
///
/// # Errors
/// If the program failed. Its exit codes for a refusal and a missing file are those of `dfnode get`.
pub fn outcome((code, bytes): Reply) -> Result<Vec<u8>, SourceFailure> {
    match code {
        0 => Ok(bytes),
        3 => Err(SourceFailure::Refused { status: 403 }),
        4 => Err(SourceFailure::NotFound),
        _ => Err(transient(
            String::from_utf8_lossy(&bytes).replace(char::is_control, " "),
        )),
    }
}

/// The caller's side: has `answer` reply to each question, until the node hangs up.
///
/// # Errors
/// When it has.
pub async fn serve<F: Future<Output = Reply>>(
    mut socket: UnixStream,
    answer: impl Fn(Question) -> F,
) -> io::Result<()> {
    loop {
        let question = match (socket.read_u64().await?, socket.read_u64().await?) {
            (DESCRIBE, _) => Question::Describe,
            (start, length) => {
                Question::Read(start..start.saturating_add(length.min(MAX_CHUNK_BYTES)))
            }
        };
        let (code, bytes) = answer(question).await;
        socket.write_u8(code).await?;
        socket.write_u64(bytes.len() as u64).await?;
        socket.write_all(&bytes).await?;
    }
}

/// Whether only root can have put a program at `path`, or can change it.
pub(super) fn is_roots(path: &Path) -> bool {
    let is_safe = |path: &Path| {
        let mut steps: Vec<_> = path.ancestors().collect();
        steps.reverse();
        steps.into_iter().all(|step| {
            fs::symlink_metadata(step).is_ok_and(|found| {
                let is_sticky = found.is_dir() && found.mode() & 0o1000 != 0;
                found.uid() == 0 && (found.is_symlink() || is_sticky || found.mode() & 0o022 == 0)
            })
        })
    };
    path.is_absolute() && is_safe(path) && fs::canonicalize(path).is_ok_and(|real| is_safe(&real))
}

/// The node's side. The socket is dropped if an exchange breaks off.
pub(super) struct HelperLink(Arc<Mutex<Option<UnixStream>>>);

impl HelperLink {
    pub(super) fn new(descriptor: &UntrustedFd) -> Result<Self, SourceFailure> {
        // Closing any other socket may block.
        let is_unix = socket_domain(descriptor) == Ok(AddressFamily::UNIX);
        let register = || {
            let socket =
                std::os::unix::net::UnixStream::from(descriptor.as_fd().try_clone_to_owned()?);
            socket.set_nonblocking(true)?;
            UnixStream::from_std(socket)
        };
        let socket = is_unix.then(register).and_then(Result::ok);
        let socket = socket.ok_or_else(|| final_("the caller passed no socket for its helper"))?;
        Ok(Self(Arc::new(Mutex::new(Some(socket)))))
    }

    async fn ask(&self, start: u64, length: u64) -> Result<Vec<u8>, SourceFailure> {
        let mut slot = Arc::clone(&self.0).lock_owned().await;
        // The exchange outlives a cancelled read, so that the next one finds the socket in step.
        let exchange = tokio::spawn(async move {
            let socket = slot.take()?;
            let reply = timeout(2 * TIME_LIMIT, exchange(&socket, start, length))
                .await
                .ok()?
                .ok()?;
            *slot = Some(socket);
            Some(reply)
        });
        // The caller has left. A refusal concerns only that caller, so the read goes on with another's helper.
        let gone = SourceFailure::Refused { status: 410 };
        outcome(exchange.await.ok().flatten().ok_or(gone)?)
    }
}

/// The caller can make its end of the socket blocking, so every call says that it must not block.
async fn exchange(socket: &UnixStream, start: u64, length: u64) -> io::Result<Reply> {
    let question = [start.to_be_bytes(), length.to_be_bytes()].concat();
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    let sent = socket.async_io(Interest::WRITABLE, || Ok(send(socket, &question, flags)?));
    if sent.await? != question.len() {
        return Err(io::ErrorKind::WriteZero.into());
    }
    let mut head = [0; 9];
    receive(socket, &mut head).await?;
    let [code, count @ ..] = head;
    let count =
        Some(u64::from_be_bytes(count)).filter(|count| *count <= length.max(MAX_TEXT_BYTES as u64));
    let count = count.and_then(|count| usize::try_from(count).ok());
    let mut bytes = vec![0; count.ok_or(io::ErrorKind::InvalidData)?];
    receive(socket, &mut bytes).await?;
    Ok((code, bytes))
}

async fn receive(socket: &UnixStream, mut bytes: &mut [u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let taken = socket.async_io(Interest::READABLE, || {
            Ok(recv(socket, &mut *bytes, RecvFlags::DONTWAIT)?.0)
        });
        match taken.await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            taken => bytes = &mut bytes[taken..],
        }
    }
    Ok(())
}

impl RangeReadable for HelperLink {
    fn describe(&self) -> SourceFuture<'_, FileStat> {
        Box::pin(async {
            let text = self.ask(DESCRIBE, 0).await?;
            let what = "the helper must answer `describe` with one line: LENGTH VERSION";
            description(&String::from_utf8_lossy(&text)).ok_or_else(|| final_(what))
        })
    }

    fn read(&self, range: Range<u64>) -> SourceFuture<'_, Bytes> {
        Box::pin(async move { Ok(self.ask(range.start, range.end - range.start).await?.into()) })
    }
}
