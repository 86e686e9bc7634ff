listeners:
  db: { bind: ":5432", protocol: tcp, pool: db }
  vpn: { bind: ":443", protocol: tls, passthrough: { vpn.example: vpn } }
  cache: { bind: ":6379", protocol: tcp, pool: secure }
pools:
  db:
    tls: { server_name: db.example }
    check: { postgres: lbd_check }
    backends: ["10.0.1.1:5432"]
  vpn: { fallback: secure, check: { tcp: true }, backends: ["10.0.1.2:443"] }
  secure: { tls: { server_name: a.example }, backends: ["10.0.1.3:443"] }
