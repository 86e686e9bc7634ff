listeners:
  db: { bind: ":82", protocol: tcp, pool: app, filters: [{ ban: {}, unless: { path: /a } }] }
pools: { app: { backends: ["127.0.0.1:2"] } }
