routes:
  - match: { path: "/api/v[0-9]+" }
    pool: app
  - match: { path: "/(blog|shop)" }
    pool: app
  - match: { path: "/api/.*" }
    pool: app
  - match: { path: "/users/{id}" }
    pool: app
  - match: { path: /users/:id/cart }
    pool: app
pools: { app: { backends: [] } }
