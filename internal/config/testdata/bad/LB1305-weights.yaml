routes:
  - split: { a: 0, b: 0 }
pools: { a: { backends: [] }, b: { backends: [] } }
