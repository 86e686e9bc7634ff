routes: [respond: { status: 444, body: gone }]
