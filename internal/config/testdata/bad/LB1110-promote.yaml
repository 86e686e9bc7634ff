listeners: { web: { bind: ":80" } }
routes:
  - { match: { path: /1 }, pool: a, promote: {} }
  - { match: { path: /2 }, split: { a: 1, b: 1 }, promote: {} }
  - { match: { path: /3 }, split: { a: 1, b: 0 }, promote: {} }
  - { match: { path: /4 }, split: { a: 9, b: 1 }, promote: { canary: c } }
  - { match: { path: /5 }, split: { a: 9, b: 1 }, promote: { steps: [50%, 20%] } }
  - { match: { path: /6 }, split: { a: 8, b: 1 }, promote: {} }
pools:
  a: { backends: ["10.0.0.1:80"] }
  b: { backends: ["10.0.0.2:80"] }
