node: { name: "edge 1" }
fastpath: { interfaces: [eth0/1] }
pools:
  shop/eu: { backends: [] }
  "": { backends: [] }
