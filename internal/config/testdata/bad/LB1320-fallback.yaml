fastpath: { interfaces: [eth0] }
services:
  db: { bind: "192.0.2.1:5432", pool: a }
pools:
  a: { fallback: b, backends: ["10.0.0.1:80"] }
  b: { fallback: a, backends: ["10.0.0.2:80"] }
  main: { fallback: spar, backends: ["10.0.0.3:80"] }
  spare: { balance: first, fallback: main, backends: ["10.0.0.4:80"] }
