routes:
  - { match: { query: { since: "*", a: "~(", "utm_*": true } }, respond: {} }
  - { match: { header: { "x-b3-*": true, accept: "text/*", x-a: "^b" } }, respond: {} }
  - { match: { cookie: { "a b": "1", c: [], d: "e; f" } }, respond: {} }
  - { match: { path: [] }, respond: {} }
  - { match: { client: [{ network: 10.0.0.0/8, file: a.lst }] }, respond: {} }
