node: name: edge
