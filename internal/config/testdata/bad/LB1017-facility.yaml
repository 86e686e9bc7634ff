log: { facility: local3 }
