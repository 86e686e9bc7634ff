fastpath: { interfaces: [eth0] }
listeners:
  web: { bind: "192.0.2.10:80", fragments: hash }
  more: { bind: "192.0.2.10:81" }
  odd: { bind: "192.0.2.12:80", fragments: reassemble }
pools:
  app: { backends: ["10.0.1.1:53"] }
routes: [{ pool: app }]
services:
  db: { bind: "192.0.2.10:5432", protocol: tcp, pool: app, fragments: hash }
  dns: { bind: "192.0.2.11:53", protocol: udp, pool: app, fragments: hash }
  log: { bind: "192.0.2.11:514", protocol: udp, forward: l2, pool: app, fragments: hash }
  time: { bind: "192.0.2.11:123", protocol: udp, pool: app, fragments: hash }
  far: { bind: "192.0.2.11:53", protocol: tcp, pool: app, fragments: hash }
