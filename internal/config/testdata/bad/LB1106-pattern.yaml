routes:
  - match: { path: ~^admin/ }
    pool: app
  - match: { path: '~\?id=[0-9]+$' }
    pool: app
  - match: { path: "~^/my files/" }
    pool: app
  - match: { path: ~^/a//b }
    pool: app
  - match: { path: ~^/a(/\.\./)+b }
    pool: app
  - match: { path: "~/group%2fproject" }
    pool: app
  - match: { path: "~^(admin|api)/|c d$" }
    pool: app
  - match: { path: ~^/(?!admin) }
    pool: app
pools: { app: { backends: [] } }
