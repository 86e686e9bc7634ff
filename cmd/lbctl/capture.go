package main

import (
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/words"
)

func (c *ctl) capture() *cobra.Command {
	var o admin.CaptureRequest
	var file string
	cmd := &cobra.Command{
		Use:   "capture [[tcp|udp] [ADDRESS:PORT] [>] ADDRESS:PORT]",
		Short: "Capture packets of the fast path, with their verdicts",
		Long: `Write packets to a pcapng file, which Wireshark and tcpdump read. Packets are
captured as they arrive, before the fast path changes them. The file records what the
fast path did with each packet (its verdict, such as drop or pass), and gives the
reason in a comment.

Give one address to capture the packets of a VIP, or two to capture a single flow.
Port 0 matches any port. Tunnelled packets are matched on the inner packet. ICMP to
the VIP is included. A node runs one capture at a time, limited by --packets and
--seconds.`,
		Example: `  lbctl capture 192.0.2.10:80 -w web.pcapng
  lbctl capture tcp 198.51.100.7:40000 192.0.2.10:80 -w flow.pcapng
  lbctl capture --verdict drop --seconds 60 -w - | tcpdump -nr -`,
	}
	f := cmd.Flags()
	f.StringVarP(&file, "write", "w", "", "output file, or - for stdout")
	f.IntVarP(&o.Packets, "packets", "c", 1000, "maximum number of packets")
	f.IntVar(&o.Seconds, "seconds", 10, "maximum duration in seconds")
	f.IntVarP(&o.Snaplen, "snaplen", "s", 256, "bytes to keep of each packet, 64 to 2048")
	f.StringVar(&o.Verdict, "verdict", "", "capture only packets with this verdict: drop, pass, tx or redirect")
	f.StringVar(&o.Reason, "reason", "", "capture only packets with this reason, such as xdp_no_owner")
	cmd.MarkFlagRequired("write")
	cmd.RegisterFlagCompletionFunc("verdict",
		cobra.FixedCompletions([]string{"drop", "pass", "tx", "redirect"}, cobra.ShellCompDirectiveNoFileComp))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		o.Flow = strings.Join(args, " ")
		w, end, err := c.captureTo(file)
		if err != nil {
			return err
		}
		ctx, stop := signal.NotifyContext(cmd.Context(), unix.SIGINT, unix.SIGTERM)
		defer stop()
		done, err := c.client().Capture(ctx, o, w)
		if err := end(err == nil); err != nil {
			return err
		}
		if err != nil {
			return err
		}
		c.printError("%s", captureSummary(done, ctx.Err() != nil))
		return nil
	}
	return cmd
}

func captureSummary(done admin.CaptureResult, interrupted bool) string {
	if interrupted {
		return "interrupted: the file holds the packets captured so far"
	}
	text := words.Plural(int(done.Packets), "packet")
	if done.Lost > 0 {
		text += fmt.Sprintf("; %d more were lost because they arrived faster than they could be written", done.Lost)
	}
	return text
}

// captureTo opens the output for a packet capture, and returns a function that closes it. That function also removes
// the file if the capture failed and left it empty.
func (c *ctl) captureTo(file string) (w io.Writer, end func(good bool) error, err error) {
	if file == "-" {
		if c.terminal(c.out) {
			return nil, nil, usage{fmt.Errorf("refusing to write packets to a terminal: use -w FILE, or pipe to tcpdump -nr -")}
		}
		return c.out, func(bool) error { return nil }, nil
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, nil, err
	}
	return f, func(good bool) error {
		if !good {
			os.Remove(file)
		}
		return f.Close()
	}, nil
}
