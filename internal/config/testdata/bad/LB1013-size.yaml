limits: { head: 64KiBi, uri: large }
