//! Tests of the checker of strict serializability.

mod anomalies;
mod executors;
