fastpath: { interfaces: [eth0] }
services:
  db: { bind: "192.0.2.1:5432", pool: db }
pools:
  db:
    balance: first
    outlier: { max_ejected: 100% }
    panic: 50%
    slow_start: 10s
    sticky: edge
    backends: ["10.0.0.1:5432", "10.0.0.2:5432"]
