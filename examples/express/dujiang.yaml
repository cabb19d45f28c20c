# Express with knex. Before the first deployment: openssl rand -hex 32 | dujiang secret set notes key
name: notes
owner: office
command: node server.js
processes:
  release: { command: "knex migrate:latest" }
database: true
env:
  NODE_ENV: production
  SESSION_SECRET: $(secret.key)
singleton: false  # runs in every data center
probe: /healthz
cpu_millis: 1000
memory_mib: 256
hostnames: [notes.localhost]
routes: [{ prefix: / }]
