name: shop
command: [shop]
env: { DEBUG: "false" }
