proxy_headers: { underscores: true }
routes:
  - match: { header: { api_key: "1" } }
    pool: app
  - match: { header: { X_Forwarded_For: "1" } }
    pool: app
pools:
  app: { balance: maglev, hash: { header: tenant_id }, backends: [] }
