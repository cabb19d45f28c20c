//! The checks of one machine for `dujiang doctor`: before its installation, or by its running agent.

mod disk;
mod examination;
mod ports;
mod protection;
mod system;

pub(crate) use examination::examine_host;
pub use examination::examine_machine;
