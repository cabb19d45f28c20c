# Synapse, a Matrix chat server from PyPI. Synapse caches its database in memory, so only one process may run.
# Before the first deployment: openssl rand -base64 32 | dujiang secret set synapse key
name: synapse
owner: office
command: [python, start.py]
singleton: true
start_timeout_s: 300
database: { ctype: C }
env:
  SIGNING_KEY: $(secret.key)
probe: /health
cpu_millis: 1000
memory_mib: 512
hostnames: [synapse.localhost]
routes: [{ prefix: / }]
