# A service whose releases must survive the loss of a data center. See docs/operate/region-loss.md.
name: checkout
owner: sales
command: [/usr/bin/python3, -u, app.py]  # needs python3-psycopg on the hosts
files: [app.py, drill.py]
singleton: false  # runs in every data center
idempotent_timers: true  # only a drill runs the loop in drill.py
probe: /health
cpu_millis: 250
memory_mib: 128
routes: [{ prefix: / }]
database: true
env: { ORDER_STORE: database }  # `memory` makes a release that the drill stops
