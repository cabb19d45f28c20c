//! The platform's `Settings`: the admission of a change, and its effect on each server.

mod admission;
mod follower;

pub(crate) use admission::SettingsAdmission;
pub(crate) use follower::Follower;
