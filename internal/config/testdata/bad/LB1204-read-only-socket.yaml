admin: { socket: /run/lbd/a.sock, read_only_socket: /run/lbd/a.sock }
listeners:
  web: { bind: ":8080" }
routes:
  - respond: { status: 204 }
