routes:
  - filters:
      - access
      - rate_limit: { per_second: 5 }
        when: { header: { x-user: true } }
    respond: {}
