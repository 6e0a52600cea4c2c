//go:build !linux

package admin

import (
	"errors"
	"net"
)

func credentials(*net.UnixConn) (uid, login uint32, err error) {
	return 0, 0, errors.ErrUnsupported
}
