pools:
  app: { backends: ["10.0.2.1:80"] }
fastpath: { interfaces: [eth0] }
services:
  web: { bind: "192.0.2.10:80", affinity_timeout: 1m, pool: app }
