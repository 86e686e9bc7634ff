# Synapse with workers: initial syncs have their own pool, and all devices of a user reach one worker.
listeners:
  web: { bind: ":8080" }
routes:
  - { match: { path: "~^/_matrix/client/(r0|v3)/sync$", query: { since: "~." } }, pool: sync }
  - { match: { path: "~^/_matrix/client/(api/v1|r0|v3)/events$" }, pool: sync }
  - match: { path: ["~^/_matrix/client/(r0|v3)/sync$", "~^/_matrix/client/(api/v1|r0|v3)/(rooms/[^/]+/)?initialSync$"] }
    pool: initial-sync
  - pool: main
pools:
  sync:
    balance: maglev
    hash: &user { key: "{header.authorization|query.access_token}", regex: "syt_(.*?)_" } # a token is syt_USER_SECRET
    backends: ["sync1:8083", "sync2:8083", "sync3:8083"]
  initial-sync: { balance: maglev, hash: *user, backends: ["initial1:8083", "initial2:8083"] }
  main: { backends: ["main:8008"] }
