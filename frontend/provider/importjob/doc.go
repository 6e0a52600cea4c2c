// Package importjob copies a customer's mail from another IMAP server, as a background job.
//
// A [Service] starts, shows and cancels an import by changing a record of the account. The [Runner]
// of the directory's leader follows those records, and works on each import in turns. A turn is one
// session with the old server. It may end at any moment, because the next one begins by comparing
// the account with the source.
//
// Unlike migrate.Run, the job keeps no UIDs, expects the user to move and delete mail meanwhile, and
// trusts neither the user nor the server. docs/design/self-service.md has the design.
package importjob
