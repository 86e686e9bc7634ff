# L4 services: the kernel of the node forwards encapsulated packets to the backends, and
# the backends reply to clients directly. Run `lbd agent` on each backend after each boot.
node: { name: edge-1, address: 10.0.0.11 }
admin: { http: "127.0.0.1:9900" } # the dashboard, /metrics, /healthz, /readyz
log: { access: "off" }
fastpath: { mode: auto, interfaces: [eth0] }
services:
  dns: { bind: "192.0.2.10:53", protocol: udp, forward: gue, pool: resolvers } # gue | ipip | l2
  echo: { bind: "192.0.2.10:8080", protocol: tcp, forward: gue, pool: echo }
pools:
  resolvers: { check: { tcp: true, interval: 5s }, backends: ["10.0.2.1:53", "10.0.2.2:53"] }
  echo: { check: { http: /healthz }, backends: ["10.0.1.1:8080", "10.0.1.2:8080"] }
