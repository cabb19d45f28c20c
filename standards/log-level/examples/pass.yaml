name: shop
command: [shop]
env: { LOG_LEVEL: info }
