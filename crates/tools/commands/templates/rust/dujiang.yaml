name: APPLICATION_NAME
owner: APPLICATION_NAME-team  # whose scorecard it counts toward
# Run `cargo build --release` before each deployment.
command: [./target/release/APPLICATION_NAME]
files: [target/release/APPLICATION_NAME]  # only these are released, even if Git ignores them
singleton: false  # it keeps no files and runs no timers, so it can run in every data center
probe: /health
hostnames: [APPLICATION_NAME.localhost]
routes: [{ prefix: / }]  # the gateways forward these path prefixes unchanged
database: true  # replicated to every data center
cpu_millis: 500
memory_mib: 128
