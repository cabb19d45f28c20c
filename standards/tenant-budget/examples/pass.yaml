kind: Tenant
metadata: { name: example }
spec: { budget: "5000.00" }
