listeners: { web: { bind: ":80", filters: [signs] } }
routes:
  - { match: { path: /a }, filters: [serves, cache], pool: app }
  - { match: { path: /b }, filters: [signs, cache], pool: app }
  - { filters: [serves, serves], pool: app }
pools: { app: { backends: ["127.0.0.1:2"] } }
