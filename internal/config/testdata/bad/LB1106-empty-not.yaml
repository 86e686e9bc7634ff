routes:
  - match: { path: /api, not: {} }
    respond: {}
