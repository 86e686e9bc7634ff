routes:
  - filters: [rate-limit: { per_second: 5 }, teapot]
    pool: app
pools: { app: { backends: [] } }
