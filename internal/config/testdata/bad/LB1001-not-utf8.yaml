node: { name: "ÿ" }
