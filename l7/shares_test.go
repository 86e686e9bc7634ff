package l7

// requestFor returns the request of a client behind a trusted proxy.
func requestFor(client, path string) string {
	return "GET " + path + " HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: " + client + "\r\n\r\n"
}
