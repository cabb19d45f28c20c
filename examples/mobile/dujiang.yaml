# Mobile banking in the DMZ. It calls the bank through the API and the subscription in api.yaml.
name: mobile
owner: mobile-banking
environment: qingshen/mobile/edge
command: [/usr/bin/python3, -u, app.py]  # needs python3-authlib, -flask, -psycopg, -redis, -requests and -waitress on the hosts
files: [app.py, database.py, sign_in.py, static]
singleton: false  # runs in every data center
probe: /health
cpu_millis: 250
memory_mib: 256
hostnames: ["*"]  # at the address of every DMZ gateway, such as https://127.0.11.1:8443/mobile/
routes:
  - prefix: /mobile/
    deduplicates: true  # it passes Idempotency-Key on to the bank, and its own writes are safe to repeat
database: true
cache: { memory_mib: 16 }
services: [bank]
