// Package provider plays months of a small mail provider on three real nodes and Garage. A seed
// mixes the actions of users, the billing system and the operator on the same few accounts, and a
// model says what each user must still have. The table in actions.go lists all actions; see
// docs/design/testing.md.
package provider
