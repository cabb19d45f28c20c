# Runs Debezium, and stores its events in a database. See docs/databases/change-feeds.md.
name: warehouse
owner: analytics
java:
  version: 25
  options: ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
singleton: true  # a feed has one reader at a time
database: true
probe: /health
cpu_millis: 1000
memory_mib: 512
routes: [{ prefix: / }]
