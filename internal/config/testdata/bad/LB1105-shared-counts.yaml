listeners: { web: { bind: ":80", filters: [counts: "5"] } }
routes:
  - { filters: [counts: "5"], match: { path: /a }, respond: {} }
  - { filters: [counts: "6"], respond: {} }
