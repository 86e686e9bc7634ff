// Package jsontext appends JSON strings without allocating, for logs and spans.
package jsontext
