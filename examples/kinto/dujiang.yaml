# Kinto, a JSON document store, from PyPI. Before the first deployment: openssl rand -hex 32 | dujiang secret set kinto key
name: kinto
owner: office
command: [kinto, start, --ini, kinto.ini, --port, $(PORT)]
processes:
  release: { command: kinto migrate --ini kinto.ini }
database: true
env:
  KINTO_STORAGE_URL: $(DATABASE_URL)
  KINTO_PERMISSION_URL: $(DATABASE_URL)
  KINTO_CACHE_URL: $(DATABASE_URL)
  KINTO_USERID_HMAC_SECRET: $(secret.key)
singleton: false  # runs in every data center
probe: /v1/__lbheartbeat__
cpu_millis: 1000
memory_mib: 256
hostnames: [kinto.localhost]
routes: [{ prefix: / }]
