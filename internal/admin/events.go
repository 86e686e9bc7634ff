package admin

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
)

const (
	eventsPath     = "/v1/events"
	keepAliveEvery = 15 * time.Second // on a stream without events
	endOfBatch     = ":"              // an empty comment of server-sent events
)

// events lists the stored events, or streams new events as server-sent events.
func (a *endpointServer) events(c *call) error {
	after, err := eventNumber(c.r)
	if err != nil {
		return err
	}
	if wantsStream(c.r) {
		return a.streamOwn(c, after)
	}
	list, _ := a.control.Events(after)
	if list == nil {
		list = []terms.Event{}
	}
	return writeJSON(c.w, list)
}

// eventNumber returns the number of the last event that the client has received. The number comes from the parameter
// after=N, or from the Last-Event-ID of a reconnected stream.
func eventNumber(r *http.Request) (uint64, error) {
	text := r.Header.Get("Last-Event-ID")
	if q := r.URL.Query().Get("after"); q != "" {
		text = q
	}
	if text == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, badRequest("%q is not the number of an event", text)
	}
	return n, nil
}

func wantsStream(r *http.Request) bool {
	return r.URL.Path == eventsPath && strings.Contains(r.Header.Get("Accept"), "text/event-stream")
}

// streamOwn sends the events of this node that follow a sequence number.
func (a *endpointServer) streamOwn(c *call, after uint64) error {
	return streamEvents(c, keepAliveEvery, func() ([]terms.Event, <-chan struct{}) {
		list, more := a.control.Events(after)
		if len(list) > 0 {
			after = list[len(list)-1].Seq
		}
		return list, more
	})
}

// streamEvents sends batches of events until the client disconnects. It calls next after each interval, and when the channel
// from the last call is closed. A comment ends each batch, and so serves as the keep-alive. The write deadline
// disconnects a client that does not read.
func streamEvents(c *call, interval time.Duration, next func() ([]terms.Event, <-chan struct{})) error {
	c.w.Header().Set("Content-Type", "text/event-stream")
	c.w.Header().Set("Cache-Control", "no-store")
	rc := http.NewResponseController(c.w)
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		list, more := next()
		rc.SetWriteDeadline(deadline())
		for _, e := range list {
			body, err := json.Marshal(e)
			if err != nil {
				return err
			}
			if e.Node == "" { // no single number can resume the events of several nodes
				fmt.Fprintf(c.w, "id: %d\n", e.Seq)
			}
			fmt.Fprintf(c.w, "data: %s\n\n", body)
		}
		fmt.Fprint(c.w, endOfBatch+"\n\n")
		if rc.Flush() != nil {
			return nil // the client has disconnected
		}
		select {
		case <-more:
		case <-ticker.C:
		case <-c.r.Context().Done():
			return nil
		}
	}
}
