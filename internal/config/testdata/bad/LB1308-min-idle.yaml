routes:
  - pool: app
pools:
  app: { backends: ["127.0.0.1:1"], proxy_protocol: v2, connections: { min_idle: 2 } }
  more: { backends: ["127.0.0.1:2"], connections: { min_idle: 200, idle: 10 } }
listeners: { web: { bind: "127.0.0.1:80" } }
