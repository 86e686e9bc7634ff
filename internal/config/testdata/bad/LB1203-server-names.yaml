listeners:
  web: { bind: ":80", server_names: { a.example: app } }
  mail: { bind: ":993", protocol: tls, tls: { certificates: [{ cert: a.pem, key: a.key }] }, server_names: { a.example: mail, A.example.: app, 10.0.0.1: app, "*x": app, b.example: none } }
pools: { app: { backends: [] }, mail: { tls: {}, backends: [] } }
