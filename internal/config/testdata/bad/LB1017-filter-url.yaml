listeners:
  web: { bind: ":8080" }
routes:
  - filters: [ mirror: { keys: "ftp://id.example/keys" } ]
    respond: { status: 204 }
