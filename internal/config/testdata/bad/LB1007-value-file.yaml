routes:
  - { match: { header: { user-agent: { contains: bot } } }, respond: {} }
