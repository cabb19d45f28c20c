//! The stored login: an access token in the user's configuration directory, with mode 0600.

use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use dujiang_client::Client;
use dujiang_install::Failure;
use dujiang_install::data_dir::xdg_dir;
use dujiang_pki::{anonymous_http_client, plain_http_client};
use dujiang_service::files;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Permission bits of group and others.
const OTHERS: u32 = 0o077;

/// An access token and the console that accepts it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Login {
    /// URL of the console.
    pub console: String,
    /// PEM file with the CA certificate that verifies the console; `None` for plain HTTP on loopback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// User name.
    pub user: String,
    /// The bearer token.
    pub token: String,
    /// Expiry of the token.
    pub expires_at: Timestamp,
}

/// Returns an HTTP client builder that trusts `ca_file`, or a plain HTTP one without it.
pub fn http(ca_file: Option<&Path>) -> Result<reqwest::ClientBuilder, Failure> {
    let Some(file) = ca_file else {
        return Ok(plain_http_client());
    };

    let file_error = |error: &dyn std::error::Error| {
        Failure::because(
            format!("cannot load the CA certificate {}", file.display()),
            error,
        )
    };
    let text = std::fs::read_to_string(file).map_err(|error| file_error(&error))?;

    anonymous_http_client(&text).map_err(|error| file_error(&error))
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Login").field(&self.user).finish()
    }
}

impl Login {
    /// Path of the login file.
    pub fn file() -> Result<PathBuf, Failure> {
        Ok(xdg_dir("XDG_CONFIG_HOME", ".config")?.join("login.json"))
    }

    /// An API client that authenticates with the token.
    pub fn client(&self) -> Result<Client, Failure> {
        Ok(Client::with_token(
            &self.console,
            &self.token,
            http(self.ca_file.as_deref())?,
        )?)
    }

    /// Loads the login, if any. Fails if other users can access the file.
    pub fn find() -> Result<Option<Self>, Failure> {
        let Ok(file) = Self::file() else {
            return Ok(None);
        };

        let file_error = |error: &dyn std::error::Error| {
            Failure::because(format!("cannot read {}", file.display()), error)
        };
        let mode = match std::fs::metadata(&file) {
            Ok(metadata) => metadata.permissions().mode(),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(file_error(&error)),
        };

        if mode & OTHERS != 0 {
            return Err(Failure::usage(format!(
                "{} contains a token and is accessible to other users",
                file.display()
            ))
            .hint("run `dujiang logout`, then `dujiang login`"));
        }

        let bytes = std::fs::read(&file).map_err(|error| file_error(&error))?;
        serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|error| file_error(&error))
    }

    /// Stores the login.
    pub fn write(&self) -> Result<(), Failure> {
        let file = Self::file()?;
        let file_error = |error: &dyn std::error::Error| {
            Failure::because(format!("cannot write {}", file.display()), error)
        };
        let text = serde_json::to_vec_pretty(self).map_err(|error| file_error(&error))?;
        let dir = files::parent(&file);
        files::create_private_dir(dir)
            .and_then(|()| files::write_durably(&file, &text, files::MODE_SECRET))
            .map_err(|error| file_error(&error))
    }

    /// Deletes the login file.
    pub fn delete() -> Result<(), Failure> {
        let file = Self::file()?;
        files::remove_file(&file)
            .map_err(|error| Failure::because(format!("cannot delete {}", file.display()), &error))
    }
}
