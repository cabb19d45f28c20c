//! Scenarios on a complete platform: three data centers, three units, PostgreSQL, gateways and the bank.

mod alerts;
mod authentication;
mod console;
mod control_outage;
mod dns;
mod drift;
mod drills;
mod evidence;
mod ha;
mod hosts;
mod invalid_requests;
mod lifecycle;
mod lists;
mod malformed_input;
mod moves;
mod ports;
mod readiness;
mod rebuild;
mod region;
mod renewal;
mod runtimes;
mod signals;
mod slow_clients;
mod store;
mod support;
mod up;
