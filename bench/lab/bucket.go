package lab

import (
	"context"
	"encoding/json"
)

// BucketStatus is the output of altmail bucket status --json.
type BucketStatus struct {
	Attached   bool   `json:"attached"`
	NeedsClaim bool   `json:"needs_claim"`
	Prefix     string `json:"prefix"`
	Groups     []struct {
		Local     int `json:"local_bodies,string"`
		Offloaded int `json:"offloaded_bodies,string"`
	} `json:"groups"`
	Missing []struct {
		Object string `json:"object"`
	} `json:"missing_messages"`
	Warnings []string `json:"warnings"`

	// Local and Offloaded count the bodies of all groups.
	Local, Offloaded int `json:"-"`
}

// ReadBucketStatus asks a node for the status of offloading.
func (c *Cluster) ReadBucketStatus(ctx context.Context, n *Node) (BucketStatus, error) {
	var s BucketStatus
	out, _, err := c.CLI(ctx, n, "bucket", "status", "--json")
	if err != nil {
		return s, err
	}
	err = json.Unmarshal([]byte(out), &s)
	for _, g := range s.Groups {
		s.Local += g.Local
		s.Offloaded += g.Offloaded
	}
	return s, err
}
