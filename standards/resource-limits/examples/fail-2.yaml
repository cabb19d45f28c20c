name: shop
command: [shop]
cpu_millis: 500
