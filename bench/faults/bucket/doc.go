// Package bucket tests offloading and backup with real nodes and a real store, which is Garage or
// Ceph. The tests have the tag e2e and need root. docs/design/testing.md describes them.
package bucket
