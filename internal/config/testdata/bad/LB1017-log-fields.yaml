log: { format: combined, fields: { a: "{clinet}", b: $http_referer, c: $1 } }
