listeners:
  web: { bind: ":80", passthrough: { a.example: app } }
  tls: { bind: ":443", protocol: tls, passthrough: { a.example: app }, server_names: { b.example: app } }
  mail: { bind: ":993", protocol: tls, pool: app }
pools: { app: { backends: [] } }
