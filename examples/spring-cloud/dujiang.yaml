# The only file in this project that knows of Dujiang. See docs/applications/java.md.
name: shop
owner: sales
java:
  version: 25
  opentelemetry: true
  options: ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]  # a cheaper start, at the cost of peak throughput
singleton: false  # each service runs in every data center
cpu_millis: 1000
memory_mib: 768
start_timeout_s: 600  # twelve JVMs start at once if one machine simulates three data centers
routes: [{ prefix: / }]

applications:
  - { name: pricing, module: pricing }
  - { name: stock, module: stock, database: true, uses: { events: kafka } }
  - { name: orders, module: orders, database: true, uses: { events: kafka }, services: [stock, pricing], idempotent_timers: true }
  - { name: gateway, module: gateway, services: [orders, stock], hostnames: [shop.localhost] }
