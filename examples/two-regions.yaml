# Two regions, three data centers, all of them serving customers; one bank, three units.
#
#   dujiang manifest check examples/two-regions.yaml      every mistake with its line
#   dujiang up -f examples/two-regions.yaml               starts it all on this machine
#
# Each data center has a loopback network of its own, so that what would be three sites is three sets of
# addresses here: gateway, agent and databases on the first address, application instances on the tenth.

platform: two-regions

control:
  listen: 127.0.1.1:7000

regions:
  - name: chengdu
    data_centers:
      - name: chengdu-1
        network: 127.0.11.0/24
        gateway: { port: 8080, threads: 1 }
      - name: chengdu-2
        network: 127.0.12.0/24
        gateway: { port: 8080, threads: 1 }
  - name: guiyang
    data_centers:
      - name: guiyang-1
        network: 127.0.21.0/24
        gateway: { port: 8080, threads: 1 }

applications:
  - name: bank
    program: dujiang-bank
    data_centers: [chengdu-1, chengdu-2, guiyang-1]
    instances: 1
    port: 9000
    args: [--cut-off, "22:00", --clearing, simulated, --bank-code, "402651000017"]  # days end at 22:00 in China; the other bank is simulated
    routes:  # how a request tells whose it is; the first prefix that matches wins
      - prefix: /v1/customers/
        key: { in: segment, form: hash }
      - prefix: /v1/accounts/
        key: { in: segment, form: account }
      - prefix: /v1/messages/
        key: { in: segment, form: account }
      - prefix: /v1/products/
        key: { in: segment, form: hash }
      - prefix: /v1/rates/
        key: { in: segment, form: hash }
      - prefix: /v1/members/
        key: { in: segment, form: hash }
      - prefix: /
        key: { in: none }

    # The names customers find the bank by: every site answers for them on its own address.
    #   dig +short @127.0.11.1 -p 5300 www.bank.example
    dns:
      zone: bank.example
      names: [www, "@"]
      port: 5300
      ttl_s: 10
      regions:
        chengdu: [127.0.11.0/24, 127.0.12.0/24]
        guiyang: [127.0.21.0/24]

# A unit is a slice of customers with its own database. With durability `zero` a commit is acknowledged once a
# replica in another data center has flushed it; three replicas keep a unit serving when one is lost.
units:
  - name: unit-1
    application: bank
    home: chengdu-1
    replicas: [chengdu-1, chengdu-2, guiyang-1]
    slots: [0-5460]
    durability: zero
    port: 5401
  - name: unit-2
    application: bank
    home: chengdu-2
    replicas: [chengdu-1, chengdu-2, guiyang-1]
    slots: [5461-10922]
    durability: zero
    port: 5402
  - name: unit-3
    application: bank
    home: guiyang-1
    replicas: [chengdu-1, chengdu-2, guiyang-1]
    slots: [10923-16383]
    durability: zero
    port: 5403

# A unit goes on in another data center by itself whenever that loses nothing. Who wants a person to decide about a second failover
# within ten minutes, or one onto a busy host, writes `failover: strict` beside its `durability`. With `production: true` above that is
# what holds, unless a unit says `failover: automatic`.

# With `up --ha`: a third site that has a vote and nothing else, so that the loss of either region leaves a majority.
# witness: { name: xian, network: 127.0.31.0/24 }

# The database of a unit with many customers wants more memory than the 64 MB it has if nothing is said: write
# `buffers_mb: 4096` beside its `port`. A change is taken in by each database when it next starts.

# Gateways serve HTTPS with a certificate from the platform's CA, and the platform issues the bank's access tokens. See
# docs/guides/authentication.md for your own certificates and OIDC provider.
