name: shop
processes: { worker: { command: php worker.php } }
