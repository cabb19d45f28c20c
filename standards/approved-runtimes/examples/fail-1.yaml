name: shop
command: [/usr/bin/php8.2, index.php]
