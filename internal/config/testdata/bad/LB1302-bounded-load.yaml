listeners: { web: { bind: ":80" } }
routes: [{ pool: app }]
pools:
  app: { bounded_load: 1.25x, backends: ["10.0.0.1:80"] }
