routes:
  - match: { header: { "x-canary: 1": on, host: shop.example, Connection: close, upgrade: websocket, x-a: " 1" } }
    pool: app
  - match: { method: [any, "GET,POST", "GET, POST, PUT"] }
    pool: app
  - match: { query: { "?page": "1", name: a%20b } }
    pool: app
pools: { app: { balance: maglev, hash: { header: Host }, backends: [] } }
