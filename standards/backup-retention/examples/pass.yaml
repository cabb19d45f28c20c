kind: BackupRepository
metadata: { name: example }
spec: { path: /srv/backups }
