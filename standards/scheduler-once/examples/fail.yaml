name: shop
command: gunicorn shop.wsgi
singleton: false
processes:
  beat: { command: celery -A shop beat }
