//! Receives the program's spans and metrics over OTLP/HTTP.
//!
//! A span becomes a line of the instance's log, and a metric becomes part of the instance's Prometheus scrape. The
//! collector derives the owner of both from the instance, so the names that a program gives itself have no effect.

mod attributes;
mod endpoint;
mod receiver;
mod request;
mod series;
mod spans;
mod statements;
#[cfg(test)]
mod tests;

pub(crate) use endpoint::Endpoint;
