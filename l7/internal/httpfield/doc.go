// Package httpfield compares the names of header fields as backends do, and lists those that backends trust.
package httpfield
