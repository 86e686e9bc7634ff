listeners: { web: { bind: ":80" } }
routes:
  - split: { app: 9, canary: 1 }
    prefer: { canary: [] }
pools:
  app: { backends: ["10.0.0.1:80"] }
  canary: { backends: ["10.0.0.2:80"] }
