# A Django project with its admin, an RQ worker and uploads. See docs/applications/first-service.md.
name: archive
owner: records
build: python manage.py collectstatic --noinput
processes:  # besides those in the Procfile
  measure: { command: python manage.py measure_files, schedule: "0 19 * * *" }
database: true
cache: { memory_mib: 32, durable: true }  # holds the sessions and the queue
bucket: { quota_mib: 256 }
env:
  SECRET_KEY: $(secret.key)
  ALLOWED_HOSTS: .localhost,127.0.0.1
  DB_HOST: $(PGHOST)
  DB_PORT: $(PGPORT)
  DB_NAME: $(PGDATABASE)
  DB_USER: $(PGUSER)
  DB_PASSWORD: $(PGPASSWORD)
singleton: false  # runs in every data center
probe: /healthz
cpu_millis: 1000
memory_mib: 256
hostnames: [archive.localhost]
routes: [{ prefix: / }]
