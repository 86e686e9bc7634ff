listeners:
  web: { bind: ":8080" }
routes:
  - match:
      path: /api/
    pool: ap
  - split: { app: 90, canary: 10 }
pools:
  app: { backends: ["127.0.0.1:9001"] }
