listeners:
  web: { bind: ":80", filters: [asks] }
routes:
  - { match: { path: /a }, filters: [insists], pool: app }
  - { match: { path: /b }, filters: [asks], respond: { status: 204 } }
  - { filters: [asks], pool: app }
pools:
  app: { backends: ["10.0.1.1:8080"] }
