node: { name: edge-1 }
---
node: { name: edge-2 }
