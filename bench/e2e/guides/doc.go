// Package guides runs the commands of README.md and of the operator's guides in docs
// as they are printed. It has only tests, with the build tag e2e.
//
// The hosts of the guides are Linux namespaces, each with its own network, host
// name, /etc, /usr and /var/lib, so the machine's files and users stay untouched.
// They share the working directory, which stands for copying files between hosts.
// A script replaces systemctl: it takes the command and the user from the installed
// unit, but does not apply the unit's sandbox.
package guides
