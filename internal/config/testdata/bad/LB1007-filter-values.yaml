listeners:
  web: { bind: ":8080" }
routes:
  - filters: [ mirror: { list: [a], pool: [b], rate: fast } ]
    respond: { status: 204 }
