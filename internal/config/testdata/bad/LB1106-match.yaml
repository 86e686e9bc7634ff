routes:
  - match: { path: "~/a(b", host: ["*", "shop.*", "shop.example:80"], method: [get, "a b"], header: { "x y": "1" } }
    pool: app
  - match: { path: api }
    pool: app
pools: { app: { backends: [] } }
