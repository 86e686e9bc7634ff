listeners: { web: { bind: ":80" } }
routes:
  - { match: { path: /a }, files: { folder: www, try: [$uri, "../{path}"] } }
  - { match: { path: /b }, files: "/srv/{host}" }
  - files: { folder: /srv/www, index: a/b.html, fallback: /index.html }
  - { files: { folder: /srv/www, fallback: index.html }, pool: app }
  - { accel_redirect: { folder: /srv/www/private }, pool: app }
  - { accel_redirect: { prefix: /protected }, pool: app }
  - { accel_redirect: { pass: true }, files: /srv/www }
  - { accel_redirect: { prefix: protected, folder: /srv/private }, pool: app }
pools: { app: { backends: ["127.0.0.1:8000"] } }
