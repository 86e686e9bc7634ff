package h2

import "time"

// State is a snapshot of a connection, for handing it over to another process. Conn.Export creates it, and Import
// resumes the connection from it. Its JSON form must stay compatible between releases, so it is independent of the
// package's private types.
type State struct {
	Client   bool          `json:"client,omitempty"`
	Settings SettingsState `json:"settings"`
	Peer     PeerState     `json:"peer"`
	Streams  []StreamState `json:"streams,omitempty"` // streams that can send come first, in the order of their turns

	Opened   uint32   `json:"opened,omitempty"`    // number of streams opened so far; clients only
	LastID   uint32   `json:"last_id,omitempty"`   // the peer's highest stream ID; servers only
	ResetIDs []uint32 `json:"reset_ids,omitempty"` // the streams that this side reset most recently, oldest first

	// Input.
	PrefaceLeft int       `json:"preface_left,omitempty"` // bytes of the client's preface that have not arrived
	Frame       []byte    `json:"frame,omitempty"`        // beginning of an incomplete frame
	Data        DataState `json:"data,omitzero"`
	RecvWindow  int64     `json:"recv_window,omitempty"`
	// RecvCredit is how many bytes the connection's next WINDOW_UPDATE will grant to the peer. Shrinking the window
	// subtracts from it, so it can be negative.
	RecvCredit int64       `json:"recv_credit,omitempty"`
	Budget     BudgetState `json:"budget,omitzero"`

	// Output.
	Output     []byte `json:"output,omitempty"` // not written yet; may begin inside a frame
	SendWindow int64  `json:"send_window,omitempty"`
	WindowDebt int64  `json:"window_debt,omitempty"` // see Conn.windowDebt

	Overtaken       int32                `json:"overtaken,omitempty"`        // see Conn.overtaken
	EqualShares     bool                 `json:"equal_shares,omitempty"`     // priorities are ignored
	EarlyPriorities []EarlyPriorityState `json:"early_priorities,omitempty"` // the oldest first

	Decoder DecoderState `json:"decoder"`
	Encoder EncoderState `json:"encoder"`

	EndsHeld     bool    `json:"ends_held,omitempty"`
	Draining     bool    `json:"draining,omitempty"`
	LastAccepted *uint32 `json:"last_accepted,omitempty"` // stream ID in our final GOAWAY
}

// SettingsState is the Config with which the connection began. The new process keeps these settings instead of its own,
// because the peer relies on the values that were announced.
type SettingsState struct {
	Streams      uint32 `json:"streams"`
	StreamWindow uint32 `json:"stream_window"`
	ConnWindow   uint32 `json:"conn_window"`
	HeaderList   uint32 `json:"header_list"`
	Fields       int    `json:"fields"`
	Resets       int    `json:"resets"`
	Control      int    `json:"control"`
	Connect      bool   `json:"connect,omitempty"`
}

// PeerState is what the peer has announced and acknowledged.
type PeerState struct {
	Settings   bool   `json:"settings,omitempty"` // the peer's SETTINGS have arrived
	Acked      bool   `json:"acked,omitempty"`    // the peer has acknowledged our SETTINGS
	Streams    uint32 `json:"streams,omitempty"`
	Window     uint32 `json:"window,omitempty"`
	HeaderList uint32 `json:"header_list,omitempty"`
	Connect    bool   `json:"connect,omitempty"`
	Pongs      int    `json:"pongs,omitempty"`
	Goaway     bool   `json:"goaway,omitempty"`
	Processed  *int   `json:"processed,omitempty"` // see Conn.Processed; nil until the peer's final GOAWAY
}

// DataState is the rest of a DATA frame whose header has arrived.
type DataState struct {
	Stream  uint32 `json:"stream,omitempty"` // 0 if the content is being dropped
	Content int    `json:"content,omitempty"`
	Padding int    `json:"padding,omitempty"`
	End     bool   `json:"end,omitempty"`
}

// BudgetState is what the peer has used of its Budget. Times are relative to the export,
// because processes share no clock.
type BudgetState struct {
	Spent      int           `json:"spent,omitempty"`       // how much of Config.Control is used up
	RefillAge  time.Duration `json:"refill_age,omitempty"`  // time since the allowance was last refilled
	SpanLeft   time.Duration `json:"span_left,omitempty"`   // time left in the period that Opened and Resets cover
	Opened     int           `json:"opened,omitempty"`      // streams opened in that period
	Resets     int           `json:"resets,omitempty"`      // streams reset in that period
	CancelDebt time.Duration `json:"cancel_debt,omitempty"` // the peer's debt for hasty cancellations; see Budget
}

// DecoderState is the dynamic table of the HPACK decoder.
type DecoderState struct {
	Limit uint32 `json:"limit"`           // set by the peer's last size update
	Table []byte `json:"table,omitempty"` // an HPACK header block; decoding it rebuilds the table
}

// EncoderState holds only the size limit of the HPACK encoder's table. The new process starts with an empty table,
// although the peer still has the old entries. That is safe: the new encoder never refers to them, and the peer evicts
// them when it needs room.
type EncoderState struct {
	Limit   uint32 `json:"limit"`
	Resized bool   `json:"resized,omitempty"` // the next header block has to announce Limit
	Cleared bool   `json:"cleared,omitempty"` // that block must announce a size of 0 first
}

// StreamState is an open stream.
type StreamState struct {
	ID     uint32 `json:"id"`
	Tunnel bool   `json:"tunnel,omitempty"`
	// HastyLeft is the time until the stream is old enough to be cancelled without penalty; see Hasty.
	HastyLeft time.Duration `json:"hasty_left,omitempty"`

	// Input.
	HeadReceived bool   `json:"head_received,omitempty"`
	EndReceived  bool   `json:"end_received,omitempty"`
	NoBody       bool   `json:"no_body,omitempty"` // the response has no body, whatever its head says
	Length       *int64 `json:"length,omitempty"`  // Content-Length
	Received     int64  `json:"received,omitempty"`
	Paused       bool   `json:"paused,omitempty"`
	PausedBytes  int64  `json:"paused_bytes,omitempty"` // delivered since the pause
	RecvWindow   int64  `json:"recv_window,omitempty"`
	RecvCredit   int64  `json:"recv_credit,omitempty"`
	RecvTarget   int64  `json:"recv_target"` // size of the full window

	// Output.
	HeadSent    bool         `json:"head_sent,omitempty"`
	EndSent     bool         `json:"end_sent,omitempty"`
	Sent        int64        `json:"sent,omitempty"`
	SendWindow  int64        `json:"send_window,omitempty"`
	Queue       []byte       `json:"queue,omitempty"`
	EndQueued   bool         `json:"end_queued,omitempty"`   // the message ends after the data in Queue
	HasTrailers bool         `json:"has_trailers,omitempty"` // it ends with a trailer section, possibly empty
	Trailers    []FieldState `json:"trailers,omitempty"`

	Priority *PriorityState `json:"priority,omitempty"` // nil means urgency 3, incremental
}

// PriorityState is the serialised form of a Priority.
type PriorityState struct {
	Urgency          int8 `json:"urgency"`
	Incremental      bool `json:"incremental,omitempty"`
	FixedUrgency     bool `json:"fixed_urgency,omitempty"` // the response's Priority header set the urgency
	FixedIncremental bool `json:"fixed_incremental,omitempty"`
}

// EarlyPriorityState is a PRIORITY_UPDATE whose request has not arrived.
type EarlyPriorityState struct {
	ID       uint32        `json:"id"`
	Priority PriorityState `json:"priority"`
}

// FieldState is a Field as bytes, because JSON replaces invalid UTF-8 in strings.
type FieldState struct {
	Name  []byte `json:"name"`
	Value []byte `json:"value,omitempty"`
}

// These are estimated sizes of the fixed parts, in bytes.
const (
	connStateSize   = 512
	streamStateSize = 192
	fieldStateSize  = 32
	earlyStateSize  = 64
)

// Size returns roughly how many bytes the state takes.
func (s *State) Size() int {
	n := connStateSize + len(s.Frame) + len(s.Output) + len(s.Decoder.Table) + 4*len(s.ResetIDs) + earlyStateSize*len(s.EarlyPriorities)
	for i := range s.Streams {
		n += streamStateSize + len(s.Streams[i].Queue)
		for _, f := range s.Streams[i].Trailers {
			n += fieldStateSize + len(f.Name) + len(f.Value)
		}
	}
	return n
}

// Size returns an upper bound on the exported State's Size. It assumes a full HPACK table.
func (c *Conn) Size() int {
	n := connStateSize + c.pending() + tableSize + 4*min(c.resetCount, len(c.resetStreams)) + earlyStateSize*len(c.earlyPriorities.all())
	if c.partialFrame != nil {
		n += len(c.partialFrame.b)
	}
	for s := range c.streams.all() {
		n += streamStateSize + s.queue.size
		for _, f := range s.trailers {
			n += fieldStateSize + len(f.Name) + len(f.Value)
		}
	}
	return n
}
