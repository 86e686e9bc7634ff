routes: [{ filters: [cache, { headers: {}, when: { path: /a } }], respond: {} }]
