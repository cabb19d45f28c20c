# Keeps orders in MariaDB, and announces them in Kafka. See docs/applications/services.md.
name: orders
owner: sales
command: [/usr/bin/python3, -u, app.py]  # needs python3-pymysql, python3-confluent-kafka and python3-redis on the hosts
singleton: false  # runs in every data center
probe: /health
cpu_millis: 250
memory_mib: 128
hostnames: [orders.localhost]
routes: [{ prefix: / }]
uses: { orders-db: mariadb, events: kafka }
