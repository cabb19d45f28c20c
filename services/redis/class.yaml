kind: ServiceClass
metadata: { name: redis }
spec:
  description: A Redis server that several applications share, for example for sign-in tokens. It has a replica in each data center
  versions: ["7"]
  memory_mib: 128
  start_timeout_s: 120
  grace_period_s: 30
  command: [python3, -IS, member.py, start]
  files: [member.py]
  parameters:
    eviction:
      default: none
      choices: [none, lru, volatile-lru]
      description: What a full server does. With "none" it refuses writes. With "lru" it evicts the least recently used keys, and with "volatile-lru" only those that expire
    keyspace_events:
      default: generic
      choices: [generic, all, none]
      description: The keyspace notifications. "generic" has expirations, evictions and commands such as DEL
  loss:
    data_center: Nothing that was acknowledged.
    region: Nothing that was acknowledged.
  members:
    volume_mib: 32
    ports:
      client: { port: 6379, serves_cache: true }
    scripts:
      status: [python3, -IS, member.py, status]
    bindings:
      REDIS_HOST: $(HOST)
      REDIS_PORT: "6379"
      REDIS_PASSWORD: $(PASSWORD)
      REDIS_URL: redis://:$(PASSWORD)@$(HOST):6379
