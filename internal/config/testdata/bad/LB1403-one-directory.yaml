node: { data_dir: /srv/lbd, run_dir: /srv/lbd/ }
listeners: { web: { bind: ":80" } }
routes: [ { pool: app } ]
pools: { app: { backends: ["127.0.0.1:9000"] } }
