package provider

import (
	"errors"
	"fmt"
	"net"
)

// crowdNode delivers and reads mail while one network of strangers holds all the idle connections
// that the node allows it.
func (r *run) crowdNode(a *account) (err error) {
	r.noteStep("at %s, with mail for %s", r.node.Name, a.customer)
	ports := []string{r.node.SMTP, r.node.Submission, r.node.IMAPS, r.node.Web}
	for i := range 1100 {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 9, 0, byte(1+i%200))}}
		conn, dialErr := dialer.DialContext(r.ctx, "tcp", ports[i%len(ports)])
		if dialErr != nil {
			return fmt.Errorf("connect as a stranger: %w", dialErr)
		}
		defer func() { err = errors.Join(err, conn.Close()) }()
	}
	if err := r.deliverMail(a); err != nil {
		return err
	}
	return r.readMail(a)
}
