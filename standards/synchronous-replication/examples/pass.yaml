kind: Unit
metadata: { name: example }
spec: { application: shop, home: dc-1, replicas: [dc-1, dc-2, dc-3], slots: [0-16383], durability: synchronous }
