listeners:
  web: { bind: ":80", pool: app }
pools: { app: { backends: [] } }
