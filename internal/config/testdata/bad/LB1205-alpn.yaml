listeners:
  web: { bind: ":443", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }], alpn: h2 } }
  mail: { bind: ":993", protocol: tls, tls: { certificates: [{ cert: a.pem, key: a.key }], alpn: [imap, ""] }, pool: app }
pools: { app: { backends: [] } }
