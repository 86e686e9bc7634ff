routes:
  - match: { host: "*example.com" }
    pool: app
  - match: { host: .example.com }
    pool: app
  - match: { host: [_, "*", "~^www", "http://shop.example/", shop.example/cart, "::1", "[::1]:443", münchen.example, a..b, user@shop.example] }
    pool: app
  - match: { host: "a.example, b.example" }
    pool: app
  - match: { host: "a.example b.example c.example" }
    pool: app
pools: { app: { backends: [] } }
