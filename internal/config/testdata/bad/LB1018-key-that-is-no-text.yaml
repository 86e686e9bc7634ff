listeners:
  web: { bind: ":8080" }
routes:
  - respond: { status: 204 }
pools:
  null: {}
