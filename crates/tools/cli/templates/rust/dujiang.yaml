name: APPLICATION_NAME
owner: APPLICATION_NAME-team  # whose scorecard it counts toward
# Run `cargo build --release` before each deployment. The path must be executable by all users on every host.
command: [PROJECT_DIR/target/release/APPLICATION_NAME]
files: [src/main.rs]  # a change of these files starts a rollout
probe: /health
hostnames: [APPLICATION_NAME.localhost]
routes: [{ prefix: / }]  # the gateways forward these path prefixes unchanged
database: true  # replicated to every data center
cpu_millis: 500
memory_mib: 128
