routes:
  - filters:
      - { headers: {}, unless: {} }
      - { headers: {}, when: [{ path: /a }, { path: b }] }
    respond: {}
