//! Lets consecutive scenarios use the same platform, although each scenario is a test in a process of its own.
//!
//! `make verify` names a directory in `DUJIANG_SHARED_PLATFORMS`. A scenario that ends with a healthy platform leaves the
//! platform running, and describes it in a file there. The next scenario takes the file, and with it the platform. After the
//! last scenario, `make verify` stops the platform. Without the variable, each scenario has its own platform.

use std::path::PathBuf;
use std::{env, fs, io};

use serde::{Deserialize, Serialize};

const DIRECTORY_ENV: &str = "DUJIANG_SHARED_PLATFORMS";

/// A standard platform with the bank, which several scenarios can use in turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fixture {
    /// One control server, and the timing profile `patient`.
    Patient,
    /// One control server, and the timing profile `fast`.
    Fast,
    /// Three control servers on etcd, and the timing profile `fast`.
    Replicated,
}

/// A running platform that no scenario is using.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IdlePlatform {
    pub(crate) fixture: Fixture,
    /// The data directory. `verify/execution.py` also reads this field.
    pub(crate) data: PathBuf,
    /// The first two octets of the platform's addresses.
    pub(crate) prefix: String,
    /// The number of acknowledged payments in the journal of the earlier scenarios.
    pub(crate) acknowledged: u64,
}

/// The file that describes the idle platform, or `None` if platforms are not shared.
pub(crate) fn idle_file() -> Option<PathBuf> {
    env::var_os(DIRECTORY_ENV).map(|directory| PathBuf::from(directory).join("idle.json"))
}

impl IdlePlatform {
    /// Takes the platform that the previous scenario has left, if any. The caller must hold the lock of test platforms.
    pub(crate) fn take() -> io::Result<Option<Self>> {
        let Some(file) = idle_file().filter(|file| file.exists()) else {
            return Ok(None);
        };

        let idle = serde_json::from_slice(&fs::read(&file)?)?;
        fs::remove_file(file)?;
        Ok(Some(idle))
    }

    /// Offers the platform to the next scenario.
    pub(crate) fn leave(&self) -> io::Result<()> {
        let file = idle_file().ok_or(io::ErrorKind::NotFound)?;
        fs::write(file, serde_json::to_vec(self)?)
    }
}
