trusted: 10.0.0.0/8
workers: { processes: two }
log: [info]
listeners:
  web:
    bind: { port: 80 }
    protocol: https
    tls: { certificates: [{ cert: /a.pem, key: /a.key }], min_version: 1.2 }
routes:
  - match: { host: shop.example, header: { x-canary: 1 } }
    filters: [{ headers: {}, rate_limit: {} }]
    pool: app
pools:
  app:
    check: { tcp: yes }
    backends: [{ address: "127.0.0.1:9001", weight: "2", backup: "true" }]
