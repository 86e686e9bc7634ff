routes:
  - filters:
      - headers
      - when: { path: /a }
    respond: {}
