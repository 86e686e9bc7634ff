pools:
  app: { backends: ["10.0.2.1:21"] }
fastpath: { interfaces: [eth0] }
services:
  web: { bind: "192.0.2.10:80", pool: app }
  low: { bind: "192.0.2.10:1-1023", pool: app }
  high: { bind: "192.0.2.10:1000-2000", pool: app }
