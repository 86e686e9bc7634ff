listeners: { web: { bind: ":80" } }
routes: [{ match: { path: /a }, pool: writer }, { match: { path: /b }, pool: always }, pool: plain]
pools:
  writer: { balance: first, check: { http: /healthz, drain: 404 }, backends: ["10.0.1.1:80"] }
  always: { check: { http: /healthz, drain: 200-404 }, backends: ["10.0.1.2:80"] }
  plain: { check: { tcp: true, drain: 404 }, backends: ["10.0.1.3:80"] }
