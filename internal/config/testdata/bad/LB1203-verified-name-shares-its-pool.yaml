listeners:
  web:
    bind: ":443"
    protocol: tls
    pool: app
    tls:
      certificates: [{ acme: [a.example] }]
      names: { p.example: { client_ca: ca.pem } }
pools: { app: { backends: ["10.0.0.1:80"] } }
