name: shop
command: [shop]
env: { OTEL_PROPAGATORS: "tracecontext,baggage,b3" }
