# MariaDB and Kafka from the service catalog, in a tenant's dev/test environment of two-regions.yaml. See docs/applications/services.md.
#
#   make up MANIFEST=examples/services.yaml
#
# That command installs both engines, starts the platform, adds the classes in services/ and applies this file. It needs root.

kind: Service
metadata: { name: orders-db, scope: emei/loans/dev }
spec:
  class: mariadb
  # In dev/test, a service has one member unless it names three data centers:
  # data_centers: [chengdu-1, chengdu-2, guiyang-1]
---
kind: Service
metadata: { name: events, scope: emei/loans/dev }
spec:
  class: kafka
  parameters: { topics: "orders:3" }
