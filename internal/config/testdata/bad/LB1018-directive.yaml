%YAML 1.2
---
node: { name: edge-1 }
