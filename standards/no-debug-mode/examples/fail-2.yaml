name: shop
command: [node, --inspect, app.js]
