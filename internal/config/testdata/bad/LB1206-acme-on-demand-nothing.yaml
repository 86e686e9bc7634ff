acme: { on_demand: { per_hour: 10 } }
listeners: { web: { bind: ":80" } }
routes: [{ respond: { status: 204 } }]
