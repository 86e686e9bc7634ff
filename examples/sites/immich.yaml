# Immich: large uploads, and pages that take minutes.
listeners:
  web: { bind: ":80" }
routes:
  - filters: [body: { max: 50GiB }, headers: { request: { set: { x-real-ip: "{client}" } } }]
    timeout: { request: 10m, idle: 10m }
    pool: immich
pools:
  immich: { backends: ["immich:2283"] }
