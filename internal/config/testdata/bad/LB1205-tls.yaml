listeners:
  web:
    bind: ":443"
    protocol: https
    tls:
      certificates: [{ directory: certs, key: a.key }]
      client_auth: optional
  db: { bind: ":5432", protocol: tcp, pool: db, head_timeout: 5s }
pools: { db: { backends: ["127.0.0.1:9001"] } }
