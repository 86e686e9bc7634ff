package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The rows with gRPC have grpc-go at both ends, each in its own process. A role is the argument of that process.
const (
	rpcOrigin = "grpc-origin"
	unary     = "unary"
	streaming = "streaming"
)

const (
	rpcConnections, rpcStreams = 16, 10
	messageBytes               = 100
	tokenBytes                 = 800
	callTimeout                = 30 * time.Second
)

// startRPCOrigin starts a server that echoes messages. Its plain port tells their number.
func (b *bench) startRPCOrigin() (*proxy, error) {
	p := served(rpcOrigin, onGRPC, onPlain)
	self, err := os.Executable()
	if err != nil {
		return p, err
	}
	return b.start(p, loadCore, self, "-rpc", b.fill(p, "127.0.0.1:{grpc},127.0.0.1:{http}"), rpcOrigin)
}

// rpcServed returns the number of messages that the origin has echoed.
func (b *bench) rpcServed() (n int, err error) {
	r, err := http.Get(b.proxies[rpcOrigin].url(onPlain))
	if err != nil {
		return 0, err
	}
	defer r.Body.Close()
	_, err = fmt.Fscan(r.Body, &n)
	return n, err
}

// rpcs keeps 16 connections of 10 calls busy, and counts the echoed messages.
func rpcs(role string) load {
	return func(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
		return ownClient(ctx, "-rpc", strings.TrimPrefix(url, "http://"), role, length)
	}
}

// playRole runs in the process of a role. The origin gets two addresses, with a comma between them.
func playRole(role, addr string, length time.Duration) error {
	debug.SetGCPercent(800) // leaves more of the core for the load
	if role == rpcOrigin {
		calls, status, _ := strings.Cut(addr, ",")
		return serveRPCs(calls, status)
	}
	var clients [rpcConnections]rpcClient
	for i := range clients {
		conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})))
		if err != nil {
			return err
		}
		defer conn.Close()
		clients[i] = rpcClient{conn, "Bearer " + randomText(tokenBytes)}
	}
	var echoes atomic.Int64
	end := time.Now().Add(length)
	more := func() bool { return time.Now().Before(end) }
	err := rig.Repeat(rpcConnections*rpcStreams, more, func(i int) error {
		c := clients[i%rpcConnections]
		if role == streaming {
			return c.stream(end, &echoes)
		}
		return c.call(&echoes)
	})
	if err == nil {
		fmt.Println(echoes.Load())
	}
	return err
}

func serveRPCs(calls, status string) error {
	var echoes atomic.Int64
	echo := func(_ any, s grpc.ServerStream) error {
		for {
			var message []byte
			if err := s.RecvMsg(&message); err == io.EOF {
				return nil
			} else if err != nil {
				return err
			}
			if err := s.SendMsg(message); err != nil {
				return err
			}
			echoes.Add(1)
		}
	}
	ln, err := net.Listen("tcp", calls)
	if err != nil {
		return err
	}
	server := grpc.NewServer(grpc.ForceServerCodec(rawCodec{}), grpc.UnknownServiceHandler(echo),
		grpc.NumStreamWorkers(rpcConnections*rpcStreams))
	failed := make(chan error, 2)
	go func() { failed <- server.Serve(ln) }()
	go func() {
		failed <- http.ListenAndServe(status, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintln(w, echoes.Load())
		}))
	}()
	return <-failed
}

// An rpcClient sends what a real one does with each call: a deadline, its token, and a new trace.
type rpcClient struct {
	conn  *grpc.ClientConn
	token string
}

var (
	rpcMessage   = bytes.Repeat([]byte("m"), messageBytes)
	errWrongEcho = errors.New("the reply differs from the message")
)

func (c rpcClient) begin(deadline time.Time) (context.Context, context.CancelFunc) {
	trace := fmt.Sprintf("00-%016x%016x-%016x-01", rand.Uint64(), rand.Uint64(), rand.Uint64())
	ctx := metadata.AppendToOutgoingContext(context.Background(), "authorization", c.token, "traceparent", trace)
	return context.WithDeadline(ctx, deadline)
}

func (c rpcClient) call(echoes *atomic.Int64) error {
	ctx, cancel := c.begin(time.Now().Add(callTimeout))
	defer cancel()
	var reply []byte
	if err := c.conn.Invoke(ctx, "/shop.v1.Catalog/GetProduct", rpcMessage, &reply); err != nil {
		return err
	}
	return countEcho(reply, echoes)
}

// stream sends one message after the other on one call, until the end.
func (c rpcClient) stream(end time.Time, echoes *atomic.Int64) error {
	ctx, cancel := c.begin(end.Add(callTimeout))
	defer cancel()
	s, err := c.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/shop.v1.Catalog/Watch")
	if err != nil {
		return err
	}
	var reply []byte
	for time.Now().Before(end) {
		if err := errors.Join(s.SendMsg(rpcMessage), s.RecvMsg(&reply)); err != nil {
			return err
		}
		if err := countEcho(reply, echoes); err != nil {
			return err
		}
	}
	if err := s.CloseSend(); err != nil {
		return err
	}
	if err := s.RecvMsg(&reply); err != io.EOF {
		return errors.Join(errors.New("the stream has not ended with OK"), err)
	}
	return nil
}

func countEcho(reply []byte, echoes *atomic.Int64) error {
	if !bytes.Equal(reply, rpcMessage) {
		return errWrongEcho
	}
	echoes.Add(1)
	return nil
}

// rawCodec sends bytes as they are. No proxy parses the messages, and protobuf would only slow the load.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(v any) ([]byte, error) { return v.([]byte), nil }

func (rawCodec) Unmarshal(data []byte, v any) error {
	*v.(*[]byte) = bytes.Clone(data)
	return nil
}
