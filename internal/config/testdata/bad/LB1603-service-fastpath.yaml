pools:
  app: { backends: ["10.0.1.1:53"] }
services:
  a: { bind: "192.0.2.10:53", protocol: udp, pool: app }
