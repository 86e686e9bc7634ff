routes:
  - filters:
      - rate_limit: { per_second: 5, burts: 10 }
      - rate_limit
      - picky: { answer: 41 }
      - sulky: {}
    pool: app
pools: { app: { backends: [] } }
