listeners:
  web: { bind: ":8080" }
routes:
  - filters:
      -
    respond: { status: 204 }
