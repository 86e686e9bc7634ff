routes:
  - match: { header: { api_key: "1" } }
    pool: app
pools:
  app: { balance: maglev, hash: { header: tenant_id }, backends: [] }
trusted: [10.0.0.0/8]
