//! The commands that link the installer, the agent or a server. They follow the conventions of [`dujiang_commands::commands`].

pub mod agent;
pub mod apply;
pub mod bucket_archive;
pub mod control;
pub mod db;
pub mod diff;
pub mod disk;
pub mod doctor;
pub mod down;
pub mod enter_image;
pub mod gateway;
pub mod guard;
pub mod init;
pub mod join;
pub mod mainframe;
pub mod manifest;
pub mod mount_volume;
pub mod pass_fuse_device;
pub mod s3_gateway;
pub mod store;
mod store_backup;
mod store_recovery;
pub mod support_bundle;
pub mod telemetry;
pub mod token;
pub mod up;
pub mod watchdog;
