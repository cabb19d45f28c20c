kind: ServiceClass
metadata: { name: kafka }
spec:
  description: Apache Kafka in KRaft mode, with a copy of every partition on each member
  versions: ["4.3.2", "4.4.0"]
  memory_mib: 768
  start_timeout_s: 300
  grace_period_s: 30
  command: [sh, start.sh]
  files:
    - start.sh
    - ask.py
    - server.properties
    - simplelogger.properties
    - Applications.java
    - Backup.java
    - Broker.java
    - CleanShutdownFileHandler.java
    - Cluster.java
    - Damage.java
    - Health.java
    - Maintenance.java
    - Member.java
    - PasswordCheck.java
    - Restore.java
    - Snapshot.java
    - TopicPolicy.java
    - Volume.java
  parameters:
    topics:
      default: ""
      description: Topics to create, such as "orders:6,payments:3" (name and partitions). No topic is ever deleted
    retention_hours:
      default: "168"
      description: How long a topic keeps messages, unless the topic has its own setting. -1 means no limit
    retention_mib:
      default: "-1"
      description: How much each partition keeps, unless the topic has its own setting. -1 means no limit
    quota_kib_per_s:
      default: "51200"
      description: The rate at which each application may produce, and also consume, on each member. -1 means no limit
    topic_prefixes:
      default: ""
      description: Limits applications to topics with certain prefixes, such as "shop:orders.,shop:carts.". Other applications can use all topics
  loss:
    data_center: >-
      With three members, no message that was acknowledged with acks=all, because at least two members flush a message to disk before the acknowledgment.
      Messages sent with acks=0 or acks=1 can be lost. With one member, all messages.
    region: >-
      Messages, consumer offsets and changes of topics that had not reached the surviving member. Consumers may have read the lost messages already,
      new messages reuse their offsets, and a recent transaction can be incomplete.
  members:
    volume_mib: 1024
    single_writer: false
    can_recover: true
    ports:
      client: { port: 9092 }
      controller: { port: 9093, peers_only: true }
      replication: { port: 9094, peers_only: true }
    scripts:
      status: [python3, -IS, ask.py, status]
      configure: [python3, -IS, ask.py, configure]
      metrics: [python3, -IS, ask.py, metrics]
      backup: [python3, -IS, ask.py, backup]
      verify: [python3, -IS, ask.py, verify]
      restore: [python3, -IS, ask.py, restore]
    bindings:
      KAFKA_BOOTSTRAP_SERVERS: $(HOST):9092
      KAFKA_SECURITY_PROTOCOL: SASL_PLAINTEXT
      KAFKA_SASL_MECHANISM: PLAIN
      KAFKA_SASL_USERNAME: $(USER)
      KAFKA_SASL_PASSWORD: $(PASSWORD)
      KAFKA_SASL_JAAS_CONFIG: org.apache.kafka.common.security.plain.PlainLoginModule required username="$(USER)" password="$(PASSWORD)";
