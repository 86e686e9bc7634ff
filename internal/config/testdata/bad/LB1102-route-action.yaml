routes:
  - match: { path: /a }
  - pool: app
    redirect: { scheme: https }
pools: { app: { backends: [] } }
