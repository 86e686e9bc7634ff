routes:
  - filters:
      - cache
      - headers
      - access: { deny: ["203.0.113.0/24"] }
      - cache
    pool: app
pools: { app: { backends: ["127.0.0.1:2"] } }
