package cluster

import (
	"bytes"
	"errors"
	"strings"
	"testing"
)

func TestACallReturnsTheReplyOrTheErrorOfAPeer(t *testing.T) {
	n := newNetwork(t)
	a, b := n.start("a"), n.start("b")
	b.Handle("twice", func(request []byte) ([]byte, error) { return bytes.Repeat(request, 2), nil })
	b.Handle("full", func([]byte) ([]byte, error) { return nil, errors.New("the disk is full") })
	large := bytes.Repeat([]byte("a\n"), 2*maxRecordSize)
	for _, test := range []struct{ peer, topic, want string }{
		{"b", "twice", string(large) + string(large)},
		{"b", "full", "node b: the disk is full"},
		{"b", "other", "no handler"},
		{"c", "twice", "node c is not alive"},
	} {
		n.eventually("a gets the result of "+test.topic, func(*Cluster) bool {
			reply, err := a.Call(t.Context(), test.peer, test.topic, large)
			return string(reply) == test.want || err != nil && strings.Contains(err.Error(), test.want)
		}, "a")
	}
}
