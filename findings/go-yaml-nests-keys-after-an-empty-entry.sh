#!/usr/bin/env bash
# github.com/goccy/go-yaml 1.19.2: if a list is not indented and its last entry is empty, the keys after the list
# become the value of that entry. By YAML 1.2 (section 8.2.1) the entry is null, and the keys belong to the outer
# mapping, as they do if the list is indented. There is no error, so a program loses these settings.
#
# Output:
#   "list:\n  -\nport: 80\n": map[list:[<nil>] port:80]
#   "list:\n-\nport: 80\n": map[list:[map[port:80]]]
#
# Needs go.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/goccy/go-yaml"
)

func main() {
	for _, text := range []string{"list:\n  -\nport: 80\n", "list:\n-\nport: 80\n"} {
		var v map[string]any
		if err := yaml.Unmarshal([]byte(text), &v); err != nil {
			panic(err)
		}
		fmt.Printf("%q: %v\n", text, v)
	}
}
GO
go mod init finding 2>/dev/null
go get github.com/goccy/go-yaml@v1.19.2 2>/dev/null
go run . | tee output
grep -qF 'map[list:[map[port:80]]]' output
