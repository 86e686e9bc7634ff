routes:
  - { pool: app, retry: { budget: 0.2 } }
  - { pool: app, retry: { budget: some } }
pools: { app: { backends: [] } }
