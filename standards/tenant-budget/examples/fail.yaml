kind: Tenant
metadata: { name: example }
spec: { display: Example }
