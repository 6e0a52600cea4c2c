// Package inbound tests the checks and rules for incoming mail with real nodes and outside
// programs. Its tests need the build tag e2e.
package inbound
