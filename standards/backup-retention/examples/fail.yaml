kind: BackupRepository
metadata: { name: example }
spec: { path: /srv/backups, schedule: { retention: 1 } }
