// Package clients runs real mail clients against three nodes and kills a node while
// they work. In the end each client must hold exactly the delivered bytes. The package
// has only tests, with the build tag e2e; they fail if a client is not installed.
package clients
