//! Loads the access settings and the custom Cedar policies, and reloads them on change.
//!
//! While they are unreadable or invalid, authorization fails closed for all users.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use dujiang_access::Policies;
use dujiang_api::config::AccessSpec;
use dujiang_service::lock;

/// A file of access settings or policies that cannot be used. It is comparable, so that an unchanged failure causes no reload.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct PolicyFileError {
    file: PathBuf,
    reason: String,
}

/// Validates a Cedar policy file. The error gives the file, the line and the cause.
pub fn check_policies(file: &Path) -> Result<(), PolicyFileError> {
    compile(file, &read_policies(file)?).map(drop)
}

fn read_policies(file: &Path) -> Result<String, PolicyFileError> {
    let text = fs::read_to_string(file).map_err(|error| file_error(file, &error))?;
    // A file being rewritten is briefly empty, which must not lift its restrictions.
    if text.trim().is_empty() {
        Err(file_error(file, &"the file is empty"))
    } else {
        Ok(text)
    }
}

fn compile(file: &Path, text: &str) -> Result<Policies, PolicyFileError> {
    Policies::with_custom(text).map_err(|error| file_error(file, &error))
}

fn file_error(file: &Path, reason: &dyn std::fmt::Display) -> PolicyFileError {
    PolicyFileError {
        file: file.to_owned(),
        reason: reason.to_string(),
    }
}

/// The settings and the custom policy text, or the read error.
type PolicySource = Result<(AccessSpec, Option<String>), PolicyFileError>;

/// Reads the [`AccessSpec`] and its policies. A missing settings file means the defaults.
fn read(file: &Path) -> PolicySource {
    let spec: AccessSpec = match fs::read(file) {
        Ok(json) => serde_json::from_slice(&json).map_err(|error| file_error(file, &error))?,
        Err(error) if error.kind() == ErrorKind::NotFound => AccessSpec::default(),
        Err(error) => return Err(file_error(file, &error)),
    };
    let text = spec.policies.as_deref().map(read_policies).transpose()?;
    Ok((spec, text))
}

fn policies(source: &PolicySource) -> Policies {
    let compiled = match source {
        Ok((
            AccessSpec {
                policies: Some(file),
                ..
            },
            Some(text),
        )) => compile(file, text),
        Ok(_) => return Policies::built_in(),
        Err(reason) => Err(reason.clone()),
    };
    match compiled {
        Ok(policies) => {
            tracing::info!("custom policies loaded");
            policies
        }
        Err(reason) => {
            tracing::error!(%reason,
                "cannot load the custom policies; denying all user requests"
            );
            Policies::fail_closed(reason.to_string())
        }
    }
}

/// The current policies and access settings.
#[derive(Debug)]
pub struct PolicyLoader {
    file: PathBuf,
    current: Mutex<(PolicySource, Arc<Policies>)>,
}

impl PolicyLoader {
    /// Loads the policies before any request is served.
    pub(crate) fn new(file: PathBuf) -> Self {
        let source = read(&file);
        let policies = Arc::new(policies(&source));
        Self {
            file,
            current: Mutex::new((source, policies)),
        }
    }

    /// Returns the policies without IO, so that a hung disk cannot block lease renewals.
    pub(crate) fn get(&self) -> Arc<Policies> {
        Arc::clone(&lock(&self.current).1)
    }

    /// The access settings. If they are unreadable, authorization has already denied the request.
    pub fn spec(&self) -> AccessSpec {
        let current = lock(&self.current);
        current
            .0
            .as_ref()
            .map(|(spec, _)| spec.clone())
            .unwrap_or_default()
    }

    /// The manifest's `production` flag, or the reason why it is unknown.
    pub fn is_production(&self) -> Result<bool, PolicyFileError> {
        let current = lock(&self.current);
        current
            .0
            .as_ref()
            .map(|(spec, _)| spec.production)
            .map_err(Clone::clone)
    }

    pub(crate) fn reload(&self) {
        let source = read(&self.file);
        if lock(&self.current).0 != source {
            let policies = Arc::new(policies(&source));
            *lock(&self.current) = (source, policies);
        }
    }
}
