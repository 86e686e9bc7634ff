listeners:
  web: { bind: ":8080" }
routes:
  - filters: [ mirror: { pool: shadw } ]
    respond: { status: 204 }
pools:
  shadow: { backends: ["127.0.0.1:9001"] }
