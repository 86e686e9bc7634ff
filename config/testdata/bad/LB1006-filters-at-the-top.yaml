filters: [access]
