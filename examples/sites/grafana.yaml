# Grafana below /grafana/, with that path in its root_url. Its WebSockets need no setting.
listeners:
  web: { bind: ":80" }
routes:
  - { match: { path: /grafana }, filters: [rewrite: { prefix: /grafana, to: /, keep_urls: true }], pool: grafana }
pools:
  grafana: { backends: ["localhost:3000"] }
