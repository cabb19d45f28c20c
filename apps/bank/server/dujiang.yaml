# The bank as a release. The platform manifest has its routes and hooks.
name: bank
owner: core-banking
sdk: true
command: [dujiang-bank, --cut-off, "22:00", --clearing, simulated, --bank-code, "402651000017"]
files: [dujiang-bank]
pipeline:
  steps:
    - name: build
      run: cargo build --release --locked --target-dir target -p dujiang-bank && cp target/release/dujiang-bank .
      timeout_s: 3600
  cache: [target]
