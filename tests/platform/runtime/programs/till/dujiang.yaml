# The source of the change feed in change_feed.py. Every instance writes constantly.
name: till
owner: sales
command: [/usr/bin/python3, -u, till.py]
processes:
  release: { command: psql --single-transaction --set ON_ERROR_STOP=1 --file schema.sql }
singleton: false
idempotent_timers: true
database: true
probe: /
cpu_millis: 250
memory_mib: 128
routes: [{ prefix: / }]
