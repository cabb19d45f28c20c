# Gitea, a Git server, with its repositories on a volume. Copy the program `gitea` into this directory before you deploy.
name: gitea
owner: office
command: [sh, run.sh, web]
singleton: true
volume: { quota_mib: 1024 }
start_timeout_s: 300
database: true
probe: /api/healthz
cpu_millis: 2000
memory_mib: 1024
hostnames: [gitea.localhost]
routes: [{ prefix: / }]
