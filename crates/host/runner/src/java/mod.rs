//! Builds projects of Maven and Gradle, and turns a JAR or WAR into an application's files, command and variables.

mod archive;
mod assembly;
mod dubbo;
pub(crate) mod gradle;
pub(crate) mod in_image;
pub(crate) mod jdk;
pub(crate) mod maven;
pub(crate) mod packaged_secrets;
mod program;
mod spring;
#[cfg(test)]
mod tests;
mod tools;

pub(crate) use assembly::Assembler;
pub use program::SpringProgram;
