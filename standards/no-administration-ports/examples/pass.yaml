kind: FlowRule
metadata: { name: bank-core-prod-web }
spec: { from: bank-web-edge, to: bank-core-prod, ports: [443], reason: Account queries }
