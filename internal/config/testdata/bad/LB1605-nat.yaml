pools:
  app: { backends: ["10.0.2.1:53"] }
  local: { backends: ["127.0.0.1:53"] }
fastpath: { interfaces: [eth0] }
services:
  six: { bind: "[2001:db8::10]:53", forward: nat, pool: app }
  local: { bind: "192.0.2.10:53", forward: nat, pool: local }
  direct: { bind: "192.0.2.11:53", idle_timeout: 1m, pool: app }
  pinned: { bind: "192.0.2.12:53", protocol: udp, affinity: client, idle_timeout: 1m, pool: app }
  long: { bind: "192.0.2.13:53", protocol: udp, idle_timeout: 24h, pool: app }
