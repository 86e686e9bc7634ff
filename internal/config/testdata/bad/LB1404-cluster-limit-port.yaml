cluster: { bind: "127.0.0.1:0" }
listeners: { web: { bind: ":80" } }
routes: [ { filters: [ shared: { over: cluster } ], respond: {} } ]
