listeners: { web: { bind: ":80" } }
routes:
  - { match: { certificate: { issuer: a } }, pool: app }
pools:
  app: { backends: ["10.0.0.1:80"] }
  canary: { backends: ["10.0.0.2:80"] }
