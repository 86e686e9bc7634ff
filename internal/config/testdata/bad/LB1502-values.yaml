routes:
  - { match: { header: { user-agent: { file: page.html } } }, respond: {} }
