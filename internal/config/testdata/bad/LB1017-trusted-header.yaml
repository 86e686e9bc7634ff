trusted: { from: [10.0.0.0/8], header: forwarded }
