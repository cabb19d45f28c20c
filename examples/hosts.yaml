# The bank on six servers in three data centers, and a witness. See docs/operate/install.md.
#
#   dujiang init -f hosts.yaml --host chengdu-1a
#
# This is a production platform. Replace the backup repository and the bank's OIDC provider by your own, and add alert
# receivers to each data center. See docs/operate/monitoring.md.

kind: Settings
metadata: { name: province }
spec:
  allow_non_loopback: true
  time_zone: Asia/Shanghai
---
kind: DataCenter
metadata: { name: chengdu-1 }
spec:
  region: chengdu
  network: 10.1.0.0/24
  gateway: { port: 8443, threads: 2 }
---
kind: DataCenter
metadata: { name: chengdu-2 }
spec:
  region: chengdu
  network: 10.2.0.0/24
  gateway: { port: 8443, threads: 2 }
---
kind: DataCenter
metadata: { name: guiyang-1 }
spec:
  region: guiyang
  network: 10.3.0.0/24
  gateway: { port: 8443, threads: 2 }
---
# Every host runs an agent, a gateway and application instances. A control host also runs etcd and a control server.
kind: Host
metadata: { name: chengdu-1a }
spec: { dc: chengdu-1, address: 10.1.0.11, control: true }
---
kind: Host
metadata: { name: chengdu-1b }
spec: { dc: chengdu-1, address: 10.1.0.12 }
---
kind: Host
metadata: { name: chengdu-2a }
spec: { dc: chengdu-2, address: 10.2.0.11 }
---
kind: Host
metadata: { name: chengdu-2b }
spec: { dc: chengdu-2, address: 10.2.0.12 }
---
kind: Host
metadata: { name: guiyang-1a }
spec: { dc: guiyang-1, address: 10.3.0.11, control: true }
---
kind: Host
metadata: { name: guiyang-1b }
spec: { dc: guiyang-1, address: 10.3.0.12 }
---
# A small server at a third location, which runs only an etcd member and holds no database. With one control host in each
# region, the witness decides which region continues.
kind: Host
metadata: { name: xian-w }
spec: { dc: xian, address: 10.4.0.11, witness: true }
---
# A directory that all hosts mount. For S3, see docs/databases/backup.md.
kind: BackupRepository
metadata: { name: default }
spec: { path: /srv/repository }
---
kind: Application
metadata: { name: bank }
spec:
  owner: core-banking
  command: dujiang-bank
  sdk: true
  auth: { issuer: "https://login.bank.example", audience: bank, ca_file: /etc/ssl/bank-ca.pem }  # issues the clients' tokens
  data_centers: [chengdu-1, chengdu-2, guiyang-1]
  instances: 1
  args: [--cut-off, "22:00", --clearing, simulated, --bank-code, "402651000017"]  # cut-off in China Standard Time
  routes:  # where a request carries its routing key; the first matching prefix wins
    - prefix: /v1/customers/
      key: { in: segment, form: hash }
      deduplicates: true  # by Idempotency-Key, so gateways may resend a write during a failover
    - prefix: /v1/accounts/
      key: { in: segment, form: { numeric: { length: 18, check_digit: iso7064-mod11-10 } } }
      deduplicates: true
      aliases: true
    - prefix: /v1/messages/
      key: { in: segment, form: { numeric: { length: 18, check_digit: iso7064-mod11-10 } } }
      deduplicates: true
      aliases: true
    - prefix: /v1/aliases/  # resolves legacy account and card numbers
      key: { in: segment, form: hash }
    - prefix: /v1/imports/
      key: { in: segment, form: { numeric: { length: 6 } } }
      deduplicates: true
    - prefix: /v1/products/
      key: { in: segment, form: hash }
      deduplicates: true
    - prefix: /v1/rates/
      key: { in: segment, form: hash }
      deduplicates: true
    - prefix: /v1/members/
      key: { in: segment, form: hash }
      deduplicates: true
    - prefix: /
      key: { in: none }
      deduplicates: true

  # Commands that drills and `dujiang up` run, and reports for the console. See docs/applications/hooks.md.
  hooks:
    reconcile:
      precheck: public.precheck_restore
      export: public.export_restore_facts
      apply: public.reconcile_restore
      check: public.check_restore
      unresolved: public.open_discrepancies
    import:
      token: { scopes: [imports:read, imports:write], claims: { principal_type: channel, member: "0000" } }
    workload: [dujiang-bank-tools, hook, workload]
    checker: [dujiang-bank-tools, hook, checker]
    loss_decoder: [dujiang-bank-tools, hook, loss-decoder]
    smoke_test: [dujiang-bank-tools, hook, smoke-test]
    restore_check: |
      SELECT format('posting %s is unbalanced', posting) FROM public.entries GROUP BY posting, currency HAVING sum(amount_minor) <> 0
      UNION ALL
      SELECT format('the balance of %s differs from its entries', account) FROM public.accounts
      LEFT JOIN (SELECT account, sum(amount_minor) FROM public.entries GROUP BY account) AS booked USING (account)
      WHERE balance_minor <> coalesce(sum, 0) AND to_regclass('public.wrong_balances') IS NULL
      UNION ALL  -- This view includes archived entries. It is named only in strings, because a backup of version 0.1 lacks it.
      SELECT unnest(xpath('//problem/text()', query_to_xml('TABLE public.wrong_balances LIMIT 1000', false, false, '')))::text
      WHERE to_regclass('public.wrong_balances') IS NOT NULL
    split: { prepare: public.prepare_split, cleanup: public.clean_up_split }
    token:
      scopes: [accounts:read, accounts:open, customers:write, payments:write, cash:write, credit:write, corrections:write, gaps:verify, holds:write, business-day:write, ledger:read]
      claims: { principal_type: channel, member: "0000" }
  reports:
    token: { scopes: [ledger:read], claims: { principal_type: channel, member: "0000" } }
    items:
      - { name: business-days, title: { en: Business days, zh: 营业日 }, path: /v1/reports/business-days }
      - { name: trial-balance, title: { en: Trial balance, zh: 试算平衡表 }, path: /v1/reports/trial-balance, parameters: [day] }
      - { name: discrepancies, title: { en: Discrepancies, zh: 差错 }, path: /v1/reports/restores }
      - { name: arrears, title: { en: Arrears, zh: 逾期贷款 }, path: /v1/reports/arrears }
      - { name: archive, title: { en: Archive, zh: 账务归档 }, path: /v1/reports/archive }
---
# Each replica's host and port are chosen by free capacity.
kind: Unit
metadata: { name: unit-1 }
spec:
  application: bank
  home: chengdu-1
  replicas: [chengdu-1, chengdu-2, guiyang-1]
  slots: [0-8191]
  durability: synchronous
---
kind: Unit
metadata: { name: unit-2 }
spec:
  application: bank
  home: guiyang-1
  replicas: [chengdu-1, chengdu-2, guiyang-1]
  slots: [8192-16383]
  durability: synchronous
  # version: "17.10"        # a PostgreSQL release; see docs/databases/upgrade.md
  # failure_domain: region  # a commit waits for the other region; the default with a witness

# To expose the DMZ's applications, add `dmz: { port: 9443 }` to each `gateway`. See docs/applications/routes.md.
