listeners:
  web: { bind: "127.0.0.1:80", idle_timeout: 5m }
  db: { bind: "127.0.0.1:5432", protocol: tcp, pool: db, normalize: true }
  log: { bind: "127.0.0.1:514", protocol: tcp, pool: db, early_hints: all }
  mail: { bind: "127.0.0.1:25", protocol: tcp, pool: db, half_close: abort }
  news: { bind: "127.0.0.1:119", protocol: tcp, pool: db, http2: false }
  old: { bind: "127.0.0.1:81", http2: false, streams: 10 }
  older: { bind: "127.0.0.1:82", http2: false, goaway: first }
routes:
  - pool: db
pools:
  db: { backends: ["127.0.0.1:1"] }
proxy_headers: { via: "a b" }
