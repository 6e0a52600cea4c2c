// Package queue sends the replicated outbound queue to other mail servers.
//
// Every node has a Runner that follows the queue of all mail groups. The runner decides when, and
// in which order, this node attempts an entry; package smtpclient speaks SMTP. Safety does not
// depend on the runner's timers: the log admits one attempt at a time, and only a committed permit
// permits the final dot. So mail is sent twice only if the reply to that dot is lost or cannot be
// recorded (P10). See docs/design/sending.md.
package queue
