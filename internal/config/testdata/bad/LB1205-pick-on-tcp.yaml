listeners:
  db: { bind: ":5432", protocol: tcp, filters: [tenants], pool: db }
pools: { db: { backends: ["192.0.2.1:5432"] } }
