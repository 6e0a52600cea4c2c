// Package proxyproto gives proxied connections the address of the real client. It
// implements versions 1 and 2 of the PROXY protocol (HAProxy's proxy-protocol.txt).
package proxyproto
