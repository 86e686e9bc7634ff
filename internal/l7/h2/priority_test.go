package h2

import (
	"encoding/binary"
	"errors"
	"testing"

	"golang.org/x/net/http2"
)

func (w *wire) priorityUpdate(id uint32, value string) {
	_ = w.WriteRawFrame(framePriorityUpdate, 0, 0, append(binary.BigEndian.AppendUint32(nil, id), value...))
}

func TestRequestAndResponseSetThePriority(t *testing.T) {
	for _, c := range []struct {
		request     []string
		response    string
		urgency     int8
		incremental bool
	}{
		{nil, "", 3, true},
		{[]string{"u=0"}, "", 0, false},
		{[]string{"i"}, "", 3, true},
		{[]string{"u=7", "i"}, "", 7, true},
		{[]string{`u=1;a, x="u=2, i", i=?0`}, "", 1, false},
		{[]string{"u=1, u=8, i=1"}, "", 3, false},
		{[]string{"u=-1"}, "", 3, false},
		{[]string{"u=1,"}, "", 3, true},
		{[]string{"u=5, i"}, "u=1", 1, true},
		{[]string{"u=5, i"}, "i=?0", 5, false},
		{[]string{"u=5"}, "u=1, I", 5, false},
	} {
		var h Head
		for _, line := range c.request {
			h.Fields = append(h.Fields, Field{"priority", line})
		}
		if p := h.Priority().Overridden(c.response); p.Urgency() != c.urgency || p.Incremental() != c.incremental {
			t.Errorf("%+v: got %d, %v", c, p.Urgency(), p.Incremental())
		}
	}
	h := Head{Fields: []Field{{"priority", "u=1, i"}}}
	if n := testing.AllocsPerRun(10, func() { h.Priority() }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestMalformedPriorityFramesEndTheConnection(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		send func(*wire)
		code ErrCode
	}{
		"on a stream":  {func(w *wire) { _ = w.WriteRawFrame(framePriorityUpdate, 0, 1, []byte{0, 0, 0, 1}) }, ProtocolError},
		"short":        {func(w *wire) { _ = w.WriteRawFrame(framePriorityUpdate, 0, 0, []byte{1}) }, FrameSizeError},
		"for stream 0": {func(w *wire) { w.priorityUpdate(0, "i") }, ProtocolError},
		"for a push":   {func(w *wire) { w.priorityUpdate(2, "i") }, ProtocolError},
		"setting":      {func(w *wire) { _ = w.WriteSettings(http2.Setting{ID: settingNoOldPriorities, Val: 2}) }, ProtocolError},
	} {
		c, _, w, _ := server(t, Config{})
		x.send(w)
		var e *ConnError
		if err := c.Receive(w.bytes(), 0); !errors.As(err, &e) || e.Code != x.code {
			t.Errorf("%s: got %v, want %v", name, err, x.code)
		}
	}
}

func TestOnlyTheLastEarlyPrioritiesAreKept(t *testing.T) {
	t.Parallel()
	var e EarlyPriorities
	urgent, _ := ParsePriority("u=0")
	for id := range uint64(maxEarlyPriorities + 1) {
		e.Put(id, urgent)
	}
	if oldest, next := e.Take(0, &Head{}), e.Take(1, &Head{}); oldest == urgent || next != urgent {
		t.Errorf("got %v and %v", oldest, next)
	}
}
