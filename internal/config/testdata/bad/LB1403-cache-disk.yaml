cache:
  disk:
    - { file: cache/a, size: 1GiB }
    - { file: /srv/cache, size: 1GiB }
    - { file: /srv/cache/, size: 1GiB }
listeners: { web: { bind: ":80" } }
routes: [ { pool: app } ]
pools: { app: { backends: ["127.0.0.1:9000"] } }
