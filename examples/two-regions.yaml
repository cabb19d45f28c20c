# Three active data centers in two regions, running the bank in three units. See docs/operate/settings.md.
#
#   dujiang manifest check examples/two-regions.yaml      validates this file
#   dujiang up -f examples/two-regions.yaml               starts the platform on this machine
#
# Each data center is simulated by a loopback network: gateway, agent and databases listen on its first address,
# application instances on its tenth.

kind: Settings
metadata: { name: two-regions }
spec:
  control: { listen: 127.0.1.1:7000 }
  # All data centers share this machine with your other work, so a primary keeps its lease through a stall of 8 s, and a
  # failover takes about 12 s. The default profile, `fast`, fails over in 3 to 8 s. See docs/operate/settings.md.
  timing: patient
  time_zone: Asia/Shanghai
---
kind: DataCenter
metadata: { name: chengdu-1 }
spec:
  region: chengdu
  network: 127.0.11.0/24
  gateway: { port: 8080, threads: 1, dmz: { port: 8443 } }
---
kind: DataCenter
metadata: { name: chengdu-2 }
spec:
  region: chengdu
  network: 127.0.12.0/24
  gateway: { port: 8080, threads: 1, dmz: { port: 8443 } }
---
kind: DataCenter
metadata: { name: guiyang-1 }
spec:
  region: guiyang
  network: 127.0.21.0/24
  gateway: { port: 8080, threads: 1, dmz: { port: 8443 } }
---
# The witness at a third location decides which region continues. With `up --ha` it is an etcd member, and otherwise the
# one control server stands in its place.
kind: Host
metadata: { name: xian }
spec: { dc: xian, address: 127.0.31.1, witness: true }
---
# Without a `scope`, applications and units belong to the built-in environment, union/core/production.
kind: Application
metadata: { name: bank }
spec:
  owner: core-banking
  command: dujiang-bank
  sdk: true
  data_centers: [chengdu-1, chengdu-2, guiyang-1]
  instances: 1
  args: [--cut-off, "22:00", --clearing, simulated, --bank-code, "402651000017", --bic, DUJGCNBD]  # cut-off in China Standard Time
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
    reconcile:
      precheck: public.precheck_restore
      export: public.export_restore_facts
      apply: public.reconcile_restore
      check: public.check_restore
      unresolved: public.open_discrepancies
    import:
      token: { scopes: [imports:read, imports:write, cash:write, payments:write], claims: { principal_type: channel, member: "0000" } }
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

  # Every gateway is an authoritative DNS server for these names.
  #   dig +short @127.0.11.1 -p 5300 www.bank.example
  dns:
    zone: bank.example
    names: [www, "@"]
    port: 5300
    ttl_s: 10
    regions:
      chengdu: [127.0.11.0/24, 127.0.12.0/24]
      guiyang: [127.0.21.0/24]
---
# A unit is a shard of customers with its own database. With synchronous durability (RPO 0), a commit is acknowledged
# once a replica in the other region has flushed it. A unit keeps serving when a data center or a region is lost.
kind: Unit
metadata: { name: unit-1 }
spec:
  application: bank
  home: chengdu-1
  replicas: [chengdu-1, chengdu-2, guiyang-1]
  slots: [0-5460]
  durability: synchronous
  port: 5401
  memory_mib: 1024
---
kind: Unit
metadata: { name: unit-2 }
spec:
  application: bank
  home: chengdu-2
  replicas: [chengdu-1, chengdu-2, guiyang-1]
  slots: [5461-10922]
  durability: synchronous
  port: 5402
  memory_mib: 1024
---
kind: Unit
metadata: { name: unit-3 }
spec:
  application: bank
  home: guiyang-1
  replicas: [chengdu-1, chengdu-2, guiyang-1]
  slots: [10923-16383]
  durability: synchronous
  port: 5403
  memory_mib: 1024
---
# The cloud: three zones with their catalog, prices, and two credit unions that share the cost of the bank. Machines need
# a pool; examples/cloud.yaml adds pools on a local Incus. See docs/cloud/machines.md.
kind: Flavor
metadata: { name: small }
spec: { cpu: 1, memory_mib: 256, disk_gib: 1 }
---
kind: Flavor
metadata: { name: medium }
spec: { cpu: 2, memory_mib: 1024, disk_gib: 2 }
---
kind: Image
metadata: { name: busybox }
spec: { description: BusyBox，自带监听 80 端口的 Web 服务器 }
---
kind: Zone
metadata: { name: dev-test }
spec: { approval: false, flavors: [small, medium], images: [busybox] }
---
kind: Zone
metadata: { name: dmz }
spec: { approval: true, flavors: [small], images: [busybox] }
---
kind: Zone
metadata: { name: internal }
spec: { approval: true, flavors: [small, medium], images: [busybox] }
---
kind: Template
metadata: { name: web }
spec:
  description: 一台小型 Web 服务器
  quota: { machines: 3 }
  machines:
    web: { flavor: small, image: busybox }
---
kind: PriceList
metadata: { name: standard-2025 }
spec:
  effective_from: "2025-01-01T00:00:00+08:00"
  currency: CNY
  prices: { cpu: "0.12", memory: "0.04", storage: "0.0007", instance: "0.35", database: "0.90", address: "0.02", balancer: "0.10" }  # per hour
---
kind: Tenant
metadata: { name: emei }
spec:
  display: 峨眉山农商银行
  quota: { cpu: 8, memory_mib: 8192, storage_gib: 50, machines: 8, networks: 8, floating_addresses: 4, load_balancers: 2 }
  budget: "5000.00"
  shares: { bank: 60 }  # percent
---
kind: Tenant
metadata: { name: qingshen }
spec:
  display: 青神农商银行
  quota: { cpu: 4, memory_mib: 4096, storage_gib: 20, machines: 4, networks: 4, floating_addresses: 2, load_balancers: 1 }
  budget: "3000.00"
  shares: { bank: 40 }
---
kind: Project
metadata: { name: loans, scope: emei }
spec: { display: 贷款受理 }
---
kind: Project
metadata: { name: mobile, scope: qingshen }
spec: { display: 手机银行 }
---
kind: Environment
metadata: { name: dev, scope: emei/loans }
spec: { zone: dev-test }
---
kind: Environment
metadata: { name: prod, scope: emei/loans }
spec: { zone: internal }
---
kind: Environment
metadata: { name: dev, scope: qingshen/mobile }
spec: { zone: dev-test }
---
kind: Environment
metadata: { name: edge, scope: qingshen/mobile }
spec: { zone: dmz }

# A unit fails over automatically if that loses no data. With `failover: strict`, the default in production,
# an operator must allow a second failover within ten minutes, or one to an overloaded host.

# A unit's `memory_mib` limits each replica's memory, and PostgreSQL's settings follow from it. A small database uses only
# a fraction of the limit. See docs/operate/sizing.md.

# Gateways serve HTTPS with a certificate from the platform's CA, and the platform issues the bank's access tokens. See
# docs/applications/routes.md for your own certificates and OIDC provider.
