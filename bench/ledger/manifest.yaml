# One unit with a synchronous standby: the same topology as the pgbench baseline.
# Every request carries an access token. Remove `plain_http` to include client TLS, on both ends, in the measurement.
kind: Settings
metadata: { name: bench-ledger }
spec:
  control: { listen: 127.93.1.1:7000 }
---
kind: DataCenter
metadata: { name: chengdu-1 }
spec:
  region: chengdu
  network: 127.93.11.0/24
  gateway: { port: 8080, threads: 1, plain_http: true }
---
kind: DataCenter
metadata: { name: chengdu-2 }
spec:
  region: chengdu
  network: 127.93.12.0/24
  gateway: { port: 8080, threads: 1, plain_http: true }
---
kind: Application
metadata: { name: bank }
spec:
  command: dujiang-bank
  sdk: true
  data_centers: [chengdu-1, chengdu-2]
  instances: 1
  hooks:
    token:  # for the load generator
      scopes: [accounts:read, payments:write, cash:write]
      claims: { principal_type: channel, member: "0000" }
  routes:
    - prefix: /v1/customers/
      key: { in: segment, form: hash }
      deduplicates: true
    - prefix: /v1/accounts/
      key: { in: segment, form: { numeric: { length: 18, check_digit: iso7064-mod11-10 } } }
      deduplicates: true
    - prefix: /v1/messages/
      key: { in: segment, form: { numeric: { length: 18, check_digit: iso7064-mod11-10 } } }
      deduplicates: true
    - prefix: /v1/members/
      key: { in: segment, form: hash }
      deduplicates: true
    - prefix: /
      key: { in: none }
      deduplicates: true
---
kind: Unit
metadata: { name: unit-1 }
spec:
  application: bank
  home: chengdu-1
  replicas: [chengdu-1, chengdu-2]
  slots: [0-16383]
  durability: synchronous
  port: 5401
  buffers_mb: 1024
