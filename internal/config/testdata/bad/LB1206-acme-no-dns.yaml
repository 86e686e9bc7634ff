acme: { dns: { wait: 5s } }
