fastpath: { interfaces: [eth0] }
pools:
  app: { backends: ["10.0.1.1:53", "unix:/run/app.sock"] }
services:
  a: { bind: "192.0.2.10:53", protocol: udp, pool: app }
