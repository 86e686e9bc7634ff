listeners:
  db: { bind: ":6379", protocol: tcp, pool: db }
pools:
  db:
    check: { redis: { role: primary } }
    panic: 50%
    backends: ["10.0.0.1:6379", "10.0.0.2:6379", "10.0.0.3:6379"]
