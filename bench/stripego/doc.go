// Package stripego compares altmail's handling of Stripe's events with Stripe's own library. It has only
// tests, and is a module of its own: run them with go -C bench/stripego test.
package stripego
