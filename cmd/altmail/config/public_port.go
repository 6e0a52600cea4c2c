package config

import (
	"strconv"
	"strings"
)

// ChoosePublicPort returns the port that clients should use for a service: the standard one if it
// is served, else the first one, or 0 if the service is off.
func (c *Config) ChoosePublicPort(l Listen, standard int) int {
	// Behind a load balancer, a listener's own port says nothing about the public one.
	if len(l.Listen) > 0 && len(c.Proxy.From) > 0 {
		return standard
	}
	first := 0
	for _, addr := range l.Listen {
		port, err := strconv.Atoi(addr[strings.LastIndex(addr, ":")+1:])
		if err != nil || port == standard {
			return standard
		}
		if first == 0 {
			first = port
		}
	}
	return first
}
