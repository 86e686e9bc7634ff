routes:
  - { filters: [cache, stamp], pool: app }
pools: { app: { backends: ["127.0.0.1:2"] } }
