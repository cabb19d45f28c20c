name: shop
command: [/usr/bin/python3, app.py]
