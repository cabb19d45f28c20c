# I Hate Money, a shared budget manager, from PyPI. Before the first deployment: openssl rand -hex 32 | dujiang secret set ihatemoney key
name: ihatemoney
owner: office
command: gunicorn ihatemoney.wsgi:application --bind $HOST:$PORT --threads 2
processes:
  release: { command: ihatemoney routes }  # loading the application migrates its database
database: true
env:
  IHATEMONEY_SETTINGS_FILE_PATH: /proc/self/cwd/ihatemoney.cfg  # must be absolute
  SECRET_KEY: $(secret.key)
singleton: false  # runs in every data center
probe: /healthcheck
cpu_millis: 1000
memory_mib: 256
hostnames: [ihatemoney.localhost]
routes: [{ prefix: / }]
