listeners:
  web:
    bind: ":443"
    protocol: https
    passthrough: { p.example: app }
    tls:
      certificates: [{ acme: [a.example] }]
      names: { p.example: { client_ca: ca.pem } }
routes: [{ respond: {} }]
pools: { app: { backends: ["10.0.0.1:80"] } }
