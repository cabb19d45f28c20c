kind: Application
metadata: { name: example }
spec: { command: shop, data_centers: [dc-1], instances: 1, routes: [], slo: { threshold_ms: 2500 } }
