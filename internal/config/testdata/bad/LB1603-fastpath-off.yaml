node: { address: 10.0.0.11 }
fastpath: { mode: "off" }
services:
  dns: { bind: "192.0.2.10:53", protocol: udp, forward: ipip, pool: dns }
pools:
  dns: { backends: ["10.0.1.1:53"] }
