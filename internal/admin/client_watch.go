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

// Watch calls f for every event after a sequence number, until ctx ends, f fails or the
// node disconnects.
func (c *Client) Watch(ctx context.Context, after uint64, f func(terms.Event) error) error {
	res, err := c.send(ctx, "GET", fmt.Sprintf("/v1/events?after=%d", after), http.Header{"Accept": {"text/event-stream"}}, nil)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	lines := bufio.NewScanner(res.Body)
	lines.Buffer(nil, maxRequest)
	for lines.Scan() {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok {
			continue
		}
		var e terms.Event
		if err := json.Unmarshal([]byte(data), &e); err != nil {
			return &Unreachable{Path: c.path, Err: fmt.Errorf("read an event: %w", err)}
		}
		if err := f(e); err != nil {
			return err
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	if err := lines.Err(); err != nil {
		return &Unreachable{Path: c.path, Err: err}
	}
	return &Unreachable{Path: c.path, Err: fmt.Errorf("the node closed the stream")}
}
