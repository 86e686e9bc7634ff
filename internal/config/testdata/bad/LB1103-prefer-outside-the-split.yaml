listeners: { web: { bind: ":80" } }
routes:
  - { pool: app, prefer: { canary: { path: /a } } }
pools:
  app: { backends: ["10.0.0.1:80"] }
  canary: { backends: ["10.0.0.2:80"] }
