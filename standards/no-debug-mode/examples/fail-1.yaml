name: shop
command: [shop]
env: { FLASK_DEBUG: "1" }
