fastpath: { interfaces: [eth0] }
listeners:
  web: { bind: "192.0.2.10:53" }
pools:
  app: { backends: ["10.0.1.1:53"] }
routes: [{ pool: app }]
services:
  udp: { bind: "192.0.2.10:53", protocol: udp, pool: app }
  tcp: { bind: "192.0.2.10:53", protocol: tcp, pool: app }
  again: { bind: "192.0.2.10:53", protocol: udp, pool: app }
