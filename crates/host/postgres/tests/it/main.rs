//! Integration tests with real PostgreSQL servers and guards.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod agent_crash;
mod archiving;
mod authentication;
mod budget;
mod change_feed;
mod collations;
mod commit_module;
mod compatibility;
mod damage;
mod drift;
mod extensions;
mod failure_modes;
mod fake_agent;
mod fixtures;
mod guard;
mod host_access;
mod host_faults;
mod import;
mod import_code;
mod import_contents;
mod layering;
mod lineage;
mod logical;
mod masking;
mod metrics;
mod migration_standards;
mod read_only;
mod reconciliation;
mod rejoin;
mod replica;
mod repository;
mod rewind;
mod rotation;
mod shared_memory;
mod size_limit;
mod standby_readers;
mod stats;
mod support;
mod test_promotion;
mod timelines;
mod workbench;
