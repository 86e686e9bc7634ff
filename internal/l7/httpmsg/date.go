package httpmsg

import "time"

// DateCache formats the value of the Date field once per second.
type DateCache struct {
	second int64
	text   string
}

// Text formats a time for the Date header field.
func (c *DateCache) Text(now time.Time) string {
	if s := now.Unix(); s != c.second {
		c.second, c.text = s, now.UTC().Format("Mon, 02 Jan 2006 15:04:05 GMT")
	}
	return c.text
}
