kind: ServiceClass
metadata: { name: redis }
spec:
  description: One Redis server that several applications share, for example for sign-in tokens. It has no replicas
  versions: ["7"]
  memory_mib: 128
  start_timeout_s: 120
  grace_period_s: 30
  command: [python3, -IS, member.py, start]
  files: [member.py]
  parameters:
    eviction:
      default: none
      description: What a full server does. With "none" it refuses writes, and with "lru" it evicts the least recently used keys
    keyspace_events:
      default: generic
      description: The keyspace notifications. "generic" has expirations, evictions and commands such as DEL. The others are "all" and "none"
  single_member: true
  loss:
    data_center: All writes since the last backup, if the member's data center is lost. The service is unavailable while that data center is down.
    region: All writes since the last backup, if the member is in that region.
  members:
    volume_mib: 512
    single_writer: false
    can_recover: false
    ports:
      client: { port: 6379 }
    scripts:
      status: [python3, -IS, member.py, status]
      configure: [python3, -IS, member.py, configure]
      backup: [python3, -IS, member.py, backup]
      verify: [python3, -IS, member.py, verify]
      restore: [python3, -IS, member.py, restore]
    bindings:
      REDIS_HOST: $(HOST)
      REDIS_PORT: "6379"
      REDIS_PASSWORD: $(PASSWORD)
      REDIS_URL: redis://:$(PASSWORD)@$(HOST):6379
