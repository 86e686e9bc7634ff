listeners:
  db: { bind: ":5432", protocol: tcp, pool: db }
routes:
  - match: { listener: [db] }
    respond: { status: 204 }
pools:
  db: { backends: ["127.0.0.1:5433"] }
