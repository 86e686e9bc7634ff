listeners: { web: { bind: ":80" } }
routes:
  - { match: { path: /1 }, split: { p0: 9, p1: 1 }, promote: {} }
  - { match: { path: /2 }, split: { p0: 9, p2: 1 }, promote: {} }
  - { match: { path: /3 }, split: { p0: 9, p3: 1 }, promote: {} }
  - { match: { path: /4 }, split: { p0: 9, p4: 1 }, promote: {} }
  - { match: { path: /5 }, split: { p0: 9, p5: 1 }, promote: {} }
  - { match: { path: /6 }, split: { p0: 9, p6: 1 }, promote: {} }
  - { match: { path: /7 }, split: { p0: 9, p7: 1 }, promote: {} }
  - { match: { path: /8 }, split: { p0: 9, p8: 1 }, promote: {} }
  - { match: { path: /9 }, split: { p0: 9, p9: 1 }, promote: {} }
  - { match: { path: /10 }, split: { p0: 9, p10: 1 }, promote: {} }
  - { match: { path: /11 }, split: { p0: 9, p11: 1 }, promote: {} }
  - { match: { path: /12 }, split: { p0: 9, p12: 1 }, promote: {} }
  - { match: { path: /13 }, split: { p0: 9, p13: 1 }, promote: {} }
  - { match: { path: /14 }, split: { p0: 9, p14: 1 }, promote: {} }
  - { match: { path: /15 }, split: { p0: 9, p15: 1 }, promote: {} }
  - { match: { path: /16 }, split: { p0: 9, p16: 1 }, promote: {} }
  - { match: { path: /17 }, split: { p0: 9, p17: 1 }, promote: {} }
pools:
  p0: { backends: [] }
  p1: { backends: [] }
  p2: { backends: [] }
  p3: { backends: [] }
  p4: { backends: [] }
  p5: { backends: [] }
  p6: { backends: [] }
  p7: { backends: [] }
  p8: { backends: [] }
  p9: { backends: [] }
  p10: { backends: [] }
  p11: { backends: [] }
  p12: { backends: [] }
  p13: { backends: [] }
  p14: { backends: [] }
  p15: { backends: [] }
  p16: { backends: [] }
  p17: { backends: [] }
