// Package lab builds altmail and runs clusters of it for benchmarks and end-to-end
// tests, on loopback or in a simulated network with simulated disks. It uses only the
// command line, as an operator does, and imports none of the server's packages.
// Package client has its SMTP and IMAP clients, package receiver its SMTP server, package delay
// its distances, and package customer an account with every kind of data.
package lab
