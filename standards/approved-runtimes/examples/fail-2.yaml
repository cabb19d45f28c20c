name: shop
command: [python2.7, app.py]
