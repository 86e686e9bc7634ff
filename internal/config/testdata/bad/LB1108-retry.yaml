routes:
  - timeout: { attempt: 5s }
    retry: { on: [connect] }
    pool: app
  - timeout: { attempt: 5s }
    retry: { attempts: 1, methods: [get] }
    pool: app
  - timeout: { attempt: 5s, request: 5s }
    pool: app
pools: { app: { backends: ["127.0.0.1:9001"] } }
