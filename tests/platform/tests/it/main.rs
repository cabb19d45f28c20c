//! End-to-end tests of the platform, and tests of the list-append application that some of them run.

mod lists;
mod platform;
