name: inbox
owner: office
command: [python3, inbox.py]
volume: { quota_mib: 64 }
cpu_millis: 500
memory_mib: 128
paths: { ./uploads: volume }
hostnames: [inbox.localhost]
routes: [{ prefix: / }]
