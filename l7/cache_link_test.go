package l7

import "testing"

// A POST removes the response that Alice's request revalidates, and another request stores a new one.
func TestAnotherFetchDoesNotSeparateARequestFromItsOwn(t *testing.T) {
	began, release := make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			switch field(head, "x-name") {
			case "":
				c.send(message("200 OK", "Cache-Control: public, no-cache\r\nETag: \"1\"\r\n", "for all"))
			case "alice":
				if field(head, "if-none-match") == "" || c.number > 1 {
					c.send(message("200 OK", "Cache-Control: private\r\n", "second fetch"))
					continue
				}
				close(began)
				<-release
				c.send(message("200 OK", "Cache-Control: private\r\n", "for alice"))
			}
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	c.get("/").want(t, "200", "for all")
	alice := l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nX-Name: alice\r\n\r\n")
	<-began
	c.send("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n").response()
	c.get("/").want(t, "200", "for all")
	c.get("/other").want(t, "200", "for all")
	close(release)
	alice.response().want(t, "200", "for alice")
}
