kind: Subscription
metadata: { name: example }
spec: { api: accounts-v1, key_sha256: "abababababababababababababababababababababababababababababababab", requests_per_second: 1001 }
