name: shop
command: [shop]
env: { LOG_LEVEL: DEBUG }
