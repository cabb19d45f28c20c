kind: Application
metadata: { name: example }
spec: { command: shop, data_centers: [dc-1, dc-2], instances: 1, routes: [] }
