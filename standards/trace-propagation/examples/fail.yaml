name: shop
command: [shop]
env: { OTEL_PROPAGATORS: b3 }
