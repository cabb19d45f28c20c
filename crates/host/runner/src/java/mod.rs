//! Builds projects of Maven and Gradle, and turns a JAR or WAR into an application's files, command and variables.

mod archive;
mod assembly;
mod dubbo;
pub(crate) mod gradle;
pub(crate) mod jdk;
pub(crate) mod maven;
mod spring;
#[cfg(test)]
mod tests;
mod tools;

pub(crate) use assembly::{Assembler, Assembly, module_dir, read_procfile};
