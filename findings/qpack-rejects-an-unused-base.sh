#!/bin/bash
# RFC 9204, section 4.5.1.2, lets a field section without references to the dynamic table have any Base. An expert
# expects that a decoder without a dynamic table ignores it. That of quic-go accepts only 0, and returns an error for
# the same fields with another one. ls-qpack, the decoder of aioquic and LiteSpeed, decodes both.
# Versions: github.com/quic-go/qpack 0.6.0, pylsqpack 1.1.3. Output:
#   qpack, base 0: :method GET <nil>
#   qpack, base 5:   expected Base to be zero
#   ls-qpack, base 0: :method GET
#   ls-qpack, base 5: :method GET
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0

cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/quic-go/qpack"
)

func main() {
	for _, base := range []byte{0, 5} {
		field, err := qpack.NewDecoder().Decode([]byte{0, base, 0xd1})() // entry 17 of the static table
		fmt.Printf("qpack, base %d: %s %s %v\n", base, field.Name, field.Value, err)
	}
}
GO
go mod init example.org/finding 2>go.log
go get github.com/quic-go/qpack@v0.6.0 2>>go.log
go run . | tee output
python3 -m pip install -q --target python pylsqpack==1.1.3 2>pip.log
PYTHONPATH=python python3 - <<'PY' | tee -a output
import pylsqpack

for base in 0, 5:
    _, fields = pylsqpack.Decoder(0, 0).feed_header(0, bytes([0, base, 0xD1]))
    print(f"ls-qpack, base {base}:", b" ".join(fields[0]).decode())
PY
grep -q '^qpack, base 0: :method GET <nil>' output
grep -q '^qpack, base 5: .*expected Base to be zero' output
grep -q '^ls-qpack, base 5: :method GET' output
