listeners: { web: { bind: ":80" } }
routes: [ { filters: [ shared: { over: cluster } ], respond: {} } ]
