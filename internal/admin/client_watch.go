package admin

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/cirque-lb/lb/internal/terms"
)

// Watch calls f with the stored events, and then with each batch of new ones, until ctx ends, f fails or the node
// disconnects. A batch may be empty.
func (c *Client) Watch(ctx context.Context, f func([]terms.Event) error) error {
	res, err := c.send(ctx, "GET", eventsPath, http.Header{"Accept": {"text/event-stream"}}, nil)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	lines := bufio.NewScanner(res.Body)
	lines.Buffer(nil, maxRequest)
	var batch []terms.Event
	for lines.Scan() {
		if lines.Text() == endOfBatch {
			if err := f(batch); err != nil {
				return err
			}
			batch = nil
		}
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok {
			continue
		}
		var e terms.Event
		if err := json.Unmarshal([]byte(data), &e); err != nil {
			return &Unreachable{Path: c.path, Err: fmt.Errorf("read an event: %w", err)}
		}
		batch = append(batch, e)
	}
	if ctx.Err() != nil {
		return nil
	}
	if err := lines.Err(); err != nil {
		return &Unreachable{Path: c.path, Err: err}
	}
	return &Unreachable{Path: c.path, Err: fmt.Errorf("the node closed the stream")}
}
