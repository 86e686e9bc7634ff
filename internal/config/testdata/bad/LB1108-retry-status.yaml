listeners:
  web: { bind: ":80" }
routes:
  - { match: { path: /a }, pool: app, retry: { status: "302,503" } }
  - { match: { path: /b }, pool: app, retry: { status: 503, attempts: 1 } }
  - { pool: app, retry: { on: [connect, 503] } }
pools:
  app: { backends: ["10.0.0.1:80"] }
