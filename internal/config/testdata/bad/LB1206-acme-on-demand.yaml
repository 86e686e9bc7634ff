acme: { on_demand: { ask: "10.0.1.9/domains", domains: ["shop_1.example"] } }
listeners: { web: { bind: ":80" } }
routes: [{ respond: { status: 204 } }]
