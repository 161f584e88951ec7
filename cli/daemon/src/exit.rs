//! Exit codes.

use std::process::ExitCode;

use dfnode_base::redact;
use dfnode_node::get::GetError;

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Ok = 0,
    /// An error without a code of its own.
    Other = 1,
    /// Invalid arguments or configuration.
    Usage = 2,
    /// The source refused the request.
    SourceRefused = 3,
    /// The file was not found.
    NotFound = 4,
    /// The content does not match its digest.
    DigestMismatch = 5,
    /// The disk is full.
    NoSpace = 6,
    /// The timeout expired.
    Timeout = 7,
    /// The source cannot be reached, or fails.
    SourceFailed = 8,
    /// A block, a missing role, or a problem with the cluster or its key.
    Cluster = 9,
    /// No peer has the file, and `--no-source` was given, its hub is down, or it is a share.
    NoSource = 10,
    /// Ctrl-C.
    Interrupted = 130,
}

/// For `dfnode get --help`.
pub const HELP: &str = "\
Exit codes:
    0  downloaded, and every byte verified
    1  any error not listed below
    2  invalid arguments or configuration
    3  the source refused the request (401, 402, 403, 407, 410, 451)
    4  the source does not have the file (404)
    5  the content does not match its digest
    6  no space left
    7  the timeout expired
    8  the source cannot be reached, or fails
    9  blocked by an operator, or a problem with the cluster or its key
   10  no peer has it: with --no-source, for a share, or while its hub is down
  130  interrupted; the same command resumes from the data that could be kept";

impl Exit {
    /// Returns the numeric exit code.
    pub const fn code(self) -> u8 {
        self as u8
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

impl From<&GetError> for Exit {
    fn from(error: &GetError) -> Self {
        match error {
            GetError::SourceRefused { .. } => Self::SourceRefused,
            GetError::NotFound => Self::NotFound,
            GetError::DigestMismatch { .. } => Self::DigestMismatch,
            GetError::NoSpace => Self::NoSpace,
            GetError::Timeout => Self::Timeout,
            GetError::SourceFailed { .. } | GetError::Changed | GetError::Unproved => {
                Self::SourceFailed
            }
            GetError::NoSource => Self::NoSource,
            GetError::Cluster { .. } => Self::Cluster,
            GetError::Usage { .. } => Self::Usage,
            GetError::Cancelled | GetError::Internal { .. } => Self::Other,
        }
    }
}

/// An error with an exit code, by default [`Exit::Other`].
#[derive(Debug)]
pub struct ExitError {
    /// The exit code.
    pub exit: Exit,
    /// The error to print.
    pub error: anyhow::Error,
}

impl ExitError {
    /// Creates a failure with the given exit code.
    pub fn new(exit: Exit, error: impl Into<anyhow::Error>) -> Self {
        Self {
            exit,
            error: error.into(),
        }
    }

    /// Fails with all `faults`, one per line, and the exit code of the first.
    pub fn if_any(mut faults: Vec<Self>) -> Result<(), Self> {
        if faults.len() < 2 {
            return faults.pop().map_or(Ok(()), Err);
        }
        let lines: Vec<_> = faults
            .iter()
            .map(|fault| format!("{:#}", fault.error))
            .collect();
        let what = format!("{} errors\n{}", lines.len(), lines.join("\n"));
        Err(Self::new(faults[0].exit, anyhow::Error::msg(what)))
    }

    /// Creates a usage error. It may quote any input, so secrets in it are masked.
    pub fn usage(what: impl Into<String>) -> Self {
        Self::new(
            Exit::Usage,
            anyhow::Error::msg(redact::message(&what.into())),
        )
    }
}

impl<E: Into<anyhow::Error>> From<E> for ExitError {
    fn from(error: E) -> Self {
        let error = error.into();
        let exit = error
            .downcast_ref::<GetError>()
            .map_or(Exit::Other, Exit::from);
        Self { exit, error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exit_code_is_documented() {
        let every = [
            Exit::Ok,
            Exit::Other,
            Exit::Usage,
            Exit::SourceRefused,
            Exit::NotFound,
            Exit::DigestMismatch,
            Exit::NoSpace,
            Exit::Timeout,
            Exit::SourceFailed,
            Exit::Cluster,
            Exit::NoSource,
            Exit::Interrupted,
        ];
        let documented: Vec<&str> = HELP
            .lines()
            .filter_map(|line| line.split_whitespace().next())
            .collect();
        for exit in every {
            assert!(
                documented.contains(&exit.code().to_string().as_str()),
                "{exit:?}"
            );
        }
    }

    #[test]
    fn download_errors_have_the_documented_exit_codes() {
        let code = |error: GetError| Exit::from(&error).code();
        assert_eq!(code(GetError::SourceRefused { status: 403 }), 3);
        assert_eq!(code(GetError::NotFound), 4);
        assert_eq!(
            code(GetError::DigestMismatch {
                expected: String::new(),
                got: String::new()
            }),
            5
        );
        assert_eq!(code(GetError::NoSpace), 6);
        assert_eq!(code(GetError::Timeout), 7);
        assert_eq!(
            code(GetError::SourceFailed {
                what: String::new()
            }),
            8
        );
        assert_eq!(code(GetError::Changed), 8);
        assert_eq!(
            code(GetError::Cluster {
                what: String::new()
            }),
            9
        );
        assert_eq!(code(GetError::NoSource), 10);
        assert_eq!(
            code(GetError::Usage {
                what: String::new()
            }),
            2
        );
        assert_eq!(
            code(GetError::Internal {
                what: String::new()
            }),
            1
        );
    }
}
