listeners:
  web: { bind: ":8080" }
routes:
  - filters: [ mirror: { list: a.pem } ]
    respond: { status: 204 }
