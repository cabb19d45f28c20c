name: inbox
owner: office
command: [python3, inbox.py]
volume: { quota_mib: 64 }
paths: { ./uploads: volume }
hostnames: [inbox.localhost]
routes: [{ prefix: / }]
