routes:
  - respond: { text: a, file: a.txt }
  - respond: { text: "{path}", headers: { Content-Type: text/html } }
  - respond: { text: $remote_addr }
  - { respond: { text: "{client}" }, filters: [cache] }
  - respond: { status: 204, file: a.txt }
  - respond: { file: association }
  - respond: { file: "www/{path}.txt" }
  - respond: { file: www/ }
