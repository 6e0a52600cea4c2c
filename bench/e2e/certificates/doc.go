// Package certificates tests the renewal of ACME certificates with three real processes that
// fail. Its tests have the build tag e2e.
package certificates
