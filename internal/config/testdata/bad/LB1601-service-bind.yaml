fastpath: { interfaces: [eth0] }
pools:
  app: { backends: ["10.0.1.1:53"] }
services:
  a: { bind: ":53", protocol: udp, pool: app }
  b: { bind: "127.0.0.1:53", protocol: udp, pool: app }
  c: { bind: "[ff02::1]:53", protocol: udp, pool: app }
  d: { bind: "192.0.2.10:53", protocol: udp, pool: app, affinity: client, affinity_timeout: 25h, forward: gre }
