package flows

import (
	"fmt"
	"net/http"
	"time"

	"golang.org/x/net/websocket"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

// openWebSocket turns the flow's connection into a WebSocket, or closes it.
func (f *Flow) openWebSocket() error {
	f.SetDeadline(time.Now().Add(f.Client.timeout()))
	config, err := websocket.NewConfig(f.Client.WebSocket, "http://client.example")
	var ws *websocket.Conn
	if err == nil {
		ws, err = websocket.NewClient(config, f.Conn)
	}
	if err != nil {
		f.Close()
		return err
	}
	ws.PayloadType, f.Conn = websocket.BinaryFrame, ws
	return nil
}

// EchoWebSocket is the backend for WebSockets. It replies as l4test's ServeEcho does.
func EchoWebSocket(ws *websocket.Conn) {
	ws.PayloadType = websocket.BinaryFrame
	r := ws.Request()
	l4test.EchoStream(ws, fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)), r.RemoteAddr)
}
