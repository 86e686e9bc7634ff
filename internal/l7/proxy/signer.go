package proxy

// AttachSigner gives a thread a non-blocking socket to lbd-signer. The proxy owns fd afterwards.
func (p *Proxy) AttachSigner(thread, fd int) {
	t := p.engine.Threads[thread]
	t.Loop.Post(func() { t.Handshakes.RSA.Attach(fd) })
}

// Signer returns what makes the RSA signatures, as in api.Worker. It also reports whether a thread has lacked an
// lbd-signer since the last call.
func (p *Proxy) Signer() (inUse string, isWanted bool) {
	for _, t := range p.engine.Threads {
		s := t.Handshakes.RSA.State()
		isWanted = isWanted || s.IsWanted
		switch {
		case s.IsAttached:
			inUse = "libcrypto"
		case s.IsUsed && inUse == "":
			inUse = "go"
		}
	}
	return inUse, isWanted
}

func (p *Proxy) enableSigner(isOn bool) {
	for _, t := range p.engine.Threads {
		t.Loop.Post(func() { t.Handshakes.RSA.Enable(isOn) })
	}
}
