routes: [{ match: { header: { origin: "https://{host}" } }, respond: {} }]
