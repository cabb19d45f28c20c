//! The supervisor behind `dujiang up` and `dujiang down`: installs all hosts on this machine, and takes systemd's place.

mod children;
mod enrollment;
mod lifecycle;
mod preflight;

pub use lifecycle::{Options, STOPPING, Started, Supervisor, shut_down};
