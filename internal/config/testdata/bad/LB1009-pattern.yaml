routes: [{ match: { header: { x-token: '~' } }, respond: {} }]
