listeners:
  web: { bind: ":8080" }
routes:
  - { match: { listener: [webb] }, pool: app }
pools: { app: { backends: [] } }
