// Package systemd reports the state of the process to the service manager.
package systemd

import (
	"log/slog"
	"net"
	"os"
	"strings"
)

// Notify sends a status to systemd (sd_notify(3)), if systemd started the process.
func Notify(state string) {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return
	}
	if strings.HasPrefix(path, "@") {
		path = "\x00" + path[1:]
	}
	c, err := net.Dial("unixgram", path)
	if err != nil {
		slog.Warn("could not notify systemd", "err", err)
		return
	}
	defer c.Close()
	if _, err := c.Write([]byte(state)); err != nil {
		slog.Warn("could not notify systemd", "err", err)
	}
}
