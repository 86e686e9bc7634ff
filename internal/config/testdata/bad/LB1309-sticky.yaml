pools:
  a: { backends: [], sticky: "a b" }
  b: { backends: [], sticky: { max_age: 1h } }
  c: { backends: [], sticky: { cookie: edge, max_age: 1s } }
  fine: { backends: [], sticky: edge }
