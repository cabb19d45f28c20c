//! The crate's error type.

use std::io;
use std::path::{Path, PathBuf};

/// A certificate or key could not be generated, loaded or used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum Error {
    /// A file, such as a certificate or key file, cannot be read or written.
    #[error("cannot {operation} {}", path.display())]
    File {
        /// What was attempted on the file, as a verb for the error message, such as `read` or `write`.
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A file, such as a certificate or key file, has invalid content.
    #[error("{} is not usable: {reason}", path.display())]
    Unusable {
        path: PathBuf,
        /// The reason why the file's content is invalid.
        reason: String,
    },
    /// A certificate, key, token or other input is malformed or unacceptable. The text says why.
    #[error("{0}")]
    Invalid(String),
    /// A certificate or signing request cannot be made or read.
    #[error("cannot generate or parse the certificate")]
    Certificate(#[source] rcgen::Error),
    /// A call to the hardware security module failed.
    #[error("the HSM failed: {0}")]
    Hsm(String),
    /// The TLS library has rejected a configuration, for example a private key that does not match its certificate.
    #[error("TLS cannot be configured")]
    Tls(#[from] rustls::Error),
    /// The certificate verifier cannot be built from the trusted CAs.
    #[error("cannot build the certificate verifier")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

impl Error {
    pub(crate) fn file(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File {
            operation,
            path: path.to_owned(),
            source,
        }
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        match error {
            rcgen::Error::RemoteKeyError => {
                Self::Hsm("it cannot sign; check keys/hsm.json and the log".to_owned())
            }
            other => Self::Certificate(other),
        }
    }
}

impl From<cryptoki::error::Error> for Error {
    fn from(error: cryptoki::error::Error) -> Self {
        Self::Hsm(error.to_string())
    }
}
