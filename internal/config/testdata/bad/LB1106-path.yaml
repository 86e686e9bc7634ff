routes:
  - match: { path: /admin/* }
    pool: app
  - match: { path: =/admin/** }
    pool: app
  - match: { path: /admin* }
    pool: app
  - match: { path: /a*b }
    pool: app
  - match: { path: /a/*/b/* }
    pool: app
  - match: { path: "/search?q=1" }
    pool: app
  - match: { path: "/page#top" }
    pool: app
  - match: { path: /my files/é }
    pool: app
  - match: { path: /100% }
    pool: app
  - match: { path: admin/ }
    pool: app
  - match: { path: "= /exact" }
    pool: app
  - match: { path: ^~ /images/ }
    pool: app
  - match: { path: ~* \.(gif|png)$ }
    pool: app
  - match: { path: ~ \.php$ }
    pool: app
  - match: { path: "^/api/v[0-9]+" }
    pool: app
  - match: { path: "*.php" }
    pool: app
  - match: { path: "https://shop.example/cart" }
    pool: app
  - match: { path: [/a, b] }
    pool: app
pools: { app: { backends: [] } }
