// Package guides tests the Debian packages and the container image, and runs the commands of README.md
// and of the operator's guides in docs as they are printed. It has only tests, with the build tag e2e.
//
// The hosts of the guides are Linux namespaces. Each boots systemd on an overlay of the
// machine's root, so the machine's files and users stay untouched. They share the working
// directory, /srv, /mnt and /var/tmp, which stands for copying files between hosts. Their
// network has signed DNS, a certificate authority and, on request, another mail provider.
//
// With $ALTMAIL_DIST, the tests use the packages in that directory instead of building them.
// TestUpgradeFromRelease runs only if $ALTMAIL_OLD_DIST has the packages of the previous release.
package guides
