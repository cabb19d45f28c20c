kind: Api
metadata: { name: orders-v1 }
spec: { application: shop, version: v1, owner: retail, prefixes: [/v1/] }
