trusted: { proxy: 10.0.0.0/8 }
routes:
  shop:
    match: { host: { name: shop.example } }
    pool: app
pools:
  app: { backends: { first: 10.0.0.1:80 } }
