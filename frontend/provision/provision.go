// Package provision holds the rules for accounts, addresses and aliases, domains, Sieve
// scripts, DKIM keys and DNS records. The admin API and ManageSieve both call it; it
// depends on no protocol.
//
// The methods of [Service] read linearizably. Their errors match those of mailstore and
// cluster, and both errors and notes are sentences for the operator. The functions for
// scripts read this node's state, so their caller takes a read index first; their
// warnings are sentences for the script's author.
package provision
