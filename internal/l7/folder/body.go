package folder

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/loop"
)

const (
	minPiece    = 16 << 10
	maxPiece    = loop.MaxIO
	bytesAtOnce = 2 * maxPiece // bounds how long one body keeps the loop busy
)

// send sends pieces of the body, until the client or the disk makes it wait.
func (d *download) send() {
	serial := d.serial
	for sent := 0; d.serial == serial && d.next < len(d.parts) && !d.isPaused && !d.isReading; {
		if sent >= bytesAtOnce {
			d.schedule()
			return
		}
		if n := d.sendSnapshot(); n > 0 || d.isPaused {
			sent += n / 4 // sendfile takes about a quarter of the time
		} else if piece := d.nextPiece(); piece != nil {
			sent += len(piece)
			d.forward(piece)
		}
	}
}

// nextPiece returns the next bytes of the body, or nil if it has asked the disk for them.
func (d *download) nextPiece() []byte {
	p := &d.parts[d.next]
	if p.text != nil {
		return p.text
	}
	n := p.Length
	if n > minPiece {
		// Take what the client has room for, so that one that does not read occupies little memory.
		n = min(n, maxPiece, max(minPiece, int64(d.x.ResponseRoom())&^(minPiece-1)))
	}
	if d.source == nil {
		return d.body[p.Offset:][:n:n]
	}
	// The end of a range always goes through source.read, which notices if the file has changed.
	if d.isLocal && n < p.Length {
		piece := d.thread.scratch()[:n]
		read, err := unix.Preadv2(int(d.source.Fd()), [][]byte{piece}, p.Offset, unix.RWF_NOWAIT)
		if read > 0 {
			return piece[:read]
		}
		d.isLocal = errors.Is(err, unix.EAGAIN)
	}
	d.readOffLoop(p.Offset, int(n))
	return nil
}

func (d *download) readOffLoop(offset int64, n int) {
	l, s, serial := d.thread.Loop, d.source, d.serial
	piece := l.Buffer(n)[:n]
	sum, sent := &d.file.sums[d.coding], d.sent
	isLast := int64(n) == d.parts[d.next].Length && (d.next == len(d.parts)-1 || d.parts[d.next+1].Length == 0)
	d.isReading = true
	d.disk.submit(func() {
		err := s.read(piece, offset)
		if isLast {
			err = s.finish(err, sum, sent, piece)
		} else if errors.Is(err, errGrown) {
			err = nil // the last piece decides
		}
		l.Post(func() {
			defer l.Recycle(piece)
			switch {
			case d.serial != serial:
			case err != nil:
				d.fail(err)
			default:
				d.isReading = false
				d.schedule()
				d.forward(piece)
			}
		})
	})
}

// forward passes the next piece to the exchange.
func (d *download) forward(piece []byte) {
	p := &d.parts[d.next]
	if p.text != nil {
		p.text = nil
	} else {
		if d.source != nil && d.file.sums[d.coding].Load() == nil {
			d.sent.add(piece)
		}
		if d.canSendFile(len(piece)) {
			d.file.copied.Add(int64(len(piece)))
		}
		p.Offset += int64(len(piece))
		p.Length -= int64(len(piece))
	}
	if p.Length == 0 {
		d.next++
	}
	d.x.UpstreamBody(piece, d.next == len(d.parts))
}

func (d *download) schedule() {
	if !d.scheduled {
		d.scheduled = true
		d.thread.Loop.Later(d)
	}
}

// RunLater continues the body.
func (d *download) RunLater() {
	d.scheduled = false
	d.send()
}

// scratch returns memory for one piece, which is valid until the next call.
func (t *thread) scratch() []byte {
	if t.piece == nil {
		t.piece = make([]byte, maxPiece)
	}
	return t.piece
}
