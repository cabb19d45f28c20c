name: shop
command: [shop]
env: { DB_PASSWORD: example }
