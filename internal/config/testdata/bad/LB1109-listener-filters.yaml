listeners:
  web: { bind: ":80", filters: [cache] }
  api: { bind: ":81", filters: [copies: "{client}"] }
  db: { bind: ":82", protocol: tcp, pool: app, filters: [cache], timeout: { idle: 1m } }
routes: [{ filters: [ban, cache], pool: app }]
pools: { app: { backends: ["127.0.0.1:2"] } }
