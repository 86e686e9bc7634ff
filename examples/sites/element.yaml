# Element Server Suite: the workers of Synapse in Kubernetes, behind an ingress controller. One worker of each way to balance.
# The probe asks the main process, and each worker that has no fallback.
listeners:
  web:
    bind: ":8008"
    filters:
      - headers: { request: { set: { x-forwarded-for: "{client}" } }, response: { set: { permissions-policy: interest-cohort=() } } }
      - headers: { request: { set: { x-forwarded-proto: https } } }
        when: &silent { header: { x-forwarded-proto: false } }
      - headers: { response: { set: { strict-transport-security: max-age=31536000 } } }
        when: [*silent, { header: { x-forwarded-proto: "~(?i)^https$" } }]
  probe: { bind: ":8406" }
trusted: [10.0.0.0/8]
routes:
  - match: { listener: probe, path: =/synapse_ready }
    filters: [forward_auth: { pool: main, path: /health }, forward_auth: { pool: media, path: /health }]
    respond: { status: 200 }
  - { match: { listener: probe }, respond: { status: 404 } }
  - match: { method: OPTIONS }
    respond:
      status: 204
      headers:
        access-control-allow-origin: "*"
        access-control-allow-methods: GET, HEAD, POST, PUT, DELETE, OPTIONS
        access-control-allow-headers: Origin, X-Requested-With, Content-Type, Accept, Authorization, Date
        access-control-expose-headers: Synapse-Trace-Id, Server
  - match: { path: &sync "~^/_matrix/client/[^/]+/(sync|events)$", query: { since: false, from: false } }
    timeout: { request: 3m }
    pool: initial-sync
  - { match: { path: *sync, query: { full_state: "true" } }, timeout: { request: 3m }, pool: initial-sync }
  - { match: { path: *sync }, pool: sync }
  - { match: { path: ["~^/_matrix/client/[^/]+/rooms/([^/]+)/send/", "~^/_matrix/client/[^/]+/join/([^/]+)"] }, pool: event-creator }
  - { match: { path: /_matrix/federation/v1/send/ }, pool: federation-inbound }
  - { match: { method: GET, path: /_matrix/federation/ }, pool: federation-reader }
  - { match: { path: [/_matrix/media/, /_matrix/client/v1/media/] }, pool: media }
  - pool: main
pools:
  main:
    discover: { srv: _synapse-http._tcp.main.matrix.svc.cluster.local }
    check: &check { http: /health, port: 8080 }
    connections: { requests: 250 }
  media:
    discover: { srv: _synapse-http._tcp.media.matrix.svc.cluster.local }
    check: *check
  initial-sync:
    discover: { srv: _synapse-http._tcp.initial-sync.matrix.svc.cluster.local }
    check: *check
    balance: maglev
    hash: &token { key: "{header.authorization|query.access_token}", regex: "(?i)^bearer (.+)" }
    connections: { requests: 50 }
    fallback: main
  sync:
    discover: { srv: _synapse-http._tcp.sync.matrix.svc.cluster.local }
    check: *check
    balance: maglev
    hash: *token
    connections: { per_backend: 2000, wait: 5s }
    fallback: main
  event-creator:
    discover: { srv: _synapse-http._tcp.event-creator.matrix.svc.cluster.local }
    check: *check
    balance: maglev
    hash: { key: "{1}" } # the room
    fallback: main
  federation-inbound:
    discover: { srv: _synapse-http._tcp.federation-inbound.matrix.svc.cluster.local }
    check: *check
    balance: maglev
    fallback: main
  federation-reader:
    discover: { srv: _synapse-http._tcp.federation-reader.matrix.svc.cluster.local }
    check: *check
    balance: maglev
    hash: { key: "{uri}" }
    fallback: main
