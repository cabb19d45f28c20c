//! What people are judged by: our policies, the bank's own beside them, and what takes two by the manifest.
//!
//! The bank's policies stand in a file that is read again and again: a change of it counts within seconds. As long as it cannot
//! be used nobody may do anything, because nobody knows what it would have forbidden.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dujiang_access::Policies;
use serde::{Deserialize, Serialize};

use crate::state::Shared;

/// How soon a change of the file counts.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// What the manifest says about who may do what.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessSpec {
    /// File on the control servers' hosts with the bank's own policies, in Cedar. Without one ours alone hold.
    pub policies: Option<PathBuf>,
    /// There are customers: a drill that breaks something takes two people.
    pub production: bool,
    /// So do planned moves.
    pub approve_moves: bool,
}

/// Says why a control server could not use the policies in a file, if it could not: the file, the line and what is wrong there.
pub fn check_policies(file: &Path) -> Result<(), String> {
    judged(file, &read_policies(file)?).map(drop)
}

fn read_policies(file: &Path) -> Result<String, String> {
    let text = fs::read_to_string(file).map_err(|error| wrong(file, &error))?;
    // Whoever writes a file empties it first. That must not permit for a moment what it forbids.
    if text.trim().is_empty() { Err(wrong(file, &"there is nothing in it")) } else { Ok(text) }
}

fn judged(file: &Path, text: &str) -> Result<Policies, String> {
    Policies::with(text).map_err(|error| wrong(file, &error))
}

fn wrong(file: &Path, why: &dyn std::fmt::Display) -> String {
    format!("{}: {why}", file.display())
}

/// What the bank has said, with the text of its policies if it has any; or why that is not known.
type Own = Result<(AccessSpec, Option<String>), String>;

/// `file` has the [`AccessSpec`]; there need not be one.
fn read(file: &Path) -> Own {
    let spec: AccessSpec = match fs::read(file) {
        Ok(json) => serde_json::from_slice(&json).map_err(|error| wrong(file, &error))?,
        Err(error) if error.kind() == ErrorKind::NotFound => AccessSpec::default(),
        Err(error) => return Err(wrong(file, &error)),
    };
    let text = spec.policies.as_deref().map(read_policies).transpose()?;
    Ok((spec, text))
}

fn policies(own: &Own) -> Policies {
    let judged = match own {
        Ok((AccessSpec { policies: Some(file), .. }, Some(text))) => judged(file, text),
        Ok(_) => return Policies::built_in(),
        Err(why) => Err(why.clone()),
    };
    match judged {
        Ok(policies) => {
            tracing::info!("the bank's own policies are in force");
            policies
        }
        Err(why) => {
            tracing::error!(why, "the bank's own policies cannot be used, so nobody may do anything");
            Policies::refusing(why)
        }
    }
}

/// The policies in force.
#[derive(Debug)]
pub(crate) struct InForce {
    file: PathBuf,
    known: Mutex<(Own, Arc<Policies>)>,
}

impl InForce {
    /// Reads them once, so that nobody is let through before they are known.
    pub(crate) fn new(file: PathBuf) -> Self {
        let own = read(&file);
        let policies = Arc::new(policies(&own));
        Self { file, known: Mutex::new((own, policies)) }
    }

    /// Never reads the file: leases are renewed by the same threads, and a disk may hang.
    pub(crate) fn get(&self) -> Arc<Policies> {
        Arc::clone(&self.known.lock().unwrap_or_else(PoisonError::into_inner).1)
    }

    /// What the manifest says. If that is not known nobody gets so far as to ask.
    pub(crate) fn spec(&self) -> AccessSpec {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.0.as_ref().map(|(spec, _)| spec.clone()).unwrap_or_default()
    }

    /// The manifest's `production` flag, or the reason why it is unknown.
    pub(crate) fn is_production(&self) -> Result<bool, String> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.0.as_ref().map(|(spec, _)| spec.production).map_err(Clone::clone)
    }

    fn look(&self) {
        let own = read(&self.file);
        if self.known.lock().unwrap_or_else(PoisonError::into_inner).0 != own {
            let policies = Arc::new(policies(&own));
            *self.known.lock().unwrap_or_else(PoisonError::into_inner) = (own, policies);
        }
    }
}

/// Takes changes of the file in, for ever.
pub(crate) async fn follow(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let shared = Arc::clone(&shared);
        if let Err(error) = tokio::task::spawn_blocking(move || shared.policies.look()).await {
            tracing::error!(%error, "the bank's own policies are not looked at");
        }
    }
}
