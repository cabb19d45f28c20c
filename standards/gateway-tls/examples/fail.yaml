kind: DataCenter
metadata: { name: example }
spec: { region: west, network: 10.1.0.0/24, gateway: { port: 8443, threads: 1, plain_http: true } }
