node: { name: edge-1 }
