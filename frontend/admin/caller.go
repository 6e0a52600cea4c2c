package admin

import (
	"context"
	"net"
	"os/user"
	"strconv"

	"altmail.se/altmail/mailstore/audit"
)

type peerKey struct{}

// ConnContext is the http.Server hook that identifies the system user behind a
// connection to the admin socket.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	who := audit.Who{User: "unknown"}
	if u, ok := c.(*net.UnixConn); ok {
		if uid, login, err := credentials(u); err == nil {
			who.User = userName(uid)
			if login != uid && login != noLogin {
				who.Login = userName(login)
			}
		}
	}
	return context.WithValue(ctx, peerKey{}, who)
}

// CallerName returns the user that ConnContext found: a name, "uid N" or "unknown".
func CallerName(ctx context.Context) string {
	who, _ := ctx.Value(peerKey{}).(audit.Who)
	return who.User
}

// noLogin is the login uid of a process that no user started.
const noLogin = 1<<32 - 1

func userName(uid uint32) string {
	id := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	return "uid " + id
}

// callerIdentity returns the caller's identity.
func callerIdentity(ctx context.Context) audit.Who {
	who, ok := ctx.Value(peerKey{}).(audit.Who)
	if !ok {
		who.User = "unknown"
	}
	return who
}
