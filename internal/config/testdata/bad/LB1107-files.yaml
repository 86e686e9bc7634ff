listeners: { web: { bind: ":80" } }
routes:
  - { match: { path: /a }, files: www }
  - { match: { path: /b }, files: "/srv/{host}" }
  - files: { root: /srv/www, index: a/b.html, fallback: /index.html }
