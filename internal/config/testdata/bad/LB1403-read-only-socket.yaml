admin: { read_only_socket: /run/lbd/ssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssssss }
listeners:
  web: { bind: ":8080" }
routes:
  - respond: { status: 204 }
