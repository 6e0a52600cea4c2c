// Package bucket tests offloading with real nodes and a real Garage cluster. The tests have the
// tag e2e and need root. docs/design/testing.md describes them.
package bucket
