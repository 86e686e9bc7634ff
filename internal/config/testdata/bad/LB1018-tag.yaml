node: { name: !!str 7 }
