package alert

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// DiskFull begins a node's problem while it can commit nothing for lack of space.
const DiskFull = "its disk is full"

// DescribeSilence returns the beginning of the problem of a node that is down.
func DescribeSilence(node string) string { return "node " + node + " does not answer" }

// Status is the cluster's status as one node sees it.
type Status struct {
	Self     string
	Up, Down []string // names of nodes
	Lines    []string
	Stuck    bool // the directory cannot commit
}

// NewStatus converts the result of cluster status.
func NewStatus(r *adminpb.ClusterStatusResponse) Status {
	s := Status{Lines: slices.Concat(r.Problems, r.Warnings)}
	working := map[string]bool{}
	leaders := uint32(0)
	for _, n := range r.Nodes {
		if n.Id == r.Self {
			s.Self = n.Name
		}
		if !n.Reachable {
			s.Down = append(s.Down, n.Name)
			continue
		}
		s.Up = append(s.Up, n.Name)
		leaders += n.Leads
		working[n.Id] = !slices.ContainsFunc(r.Problems, func(p string) bool {
			return strings.HasPrefix(p, n.Name+": "+DiskFull)
		})
	}
	for _, g := range r.Groups {
		if g.Group != uint32(cluster.Directory) {
			continue
		}
		voters, votes := countVotes(g, working)
		if voters > 0 { // a node that has just joined knows no voters
			s.Stuck = 2*votes <= voters || leaders == 0
		}
	}
	return s
}

// countVotes returns how many voters a group has, and how many of them are on working nodes.
func countVotes(g *adminpb.GroupStatus, working map[string]bool) (voters, votes int) {
	for _, replica := range g.Replicas {
		if !replica.Voter {
			continue
		}
		voters++
		if working[replica.Node] {
			votes++
		}
	}
	return voters, votes
}

func (s Status) isFirst() bool { return len(s.Up) > 0 && slices.Min(s.Up) == s.Self }

func trimWord(word string) string { return strings.Trim(word, ".,:;()") }

func (s Status) namesDownNode(text string) bool {
	return text != outageText && slices.ContainsFunc(strings.Fields(text), func(word string) bool {
		return slices.Contains(s.Down, trimWord(word))
	})
}

// indexLines returns the lines by key. Of lines with the same key, it keeps the first.
func (s Status) indexLines() map[string]string {
	lines := map[string]string{}
	for _, text := range s.Lines {
		key := makeKey(text, slices.Concat(s.Up, s.Down))
		if lines[key] == "" && len(lines) < maxLines {
			lines[key] = cleanLine(text)
		}
	}
	return lines
}

// cleanLine makes a line fit for a mail. It may quote another server.
func cleanLine(text string) string {
	text = strings.ToValidUTF8(text[:min(len(text), maxLineBytes)], "")
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

// isIPAddress reports whether a word is an IP address, with or without a port.
func isIPAddress(word string) bool {
	_, addrErr := netip.ParseAddr(word)
	_, addrPortErr := netip.ParseAddrPort(word)
	return addrErr == nil || addrPortErr == nil
}

var (
	quotation = regexp.MustCompile(`"(\\.|[^"\\])*"`)
	// details matches examples, the local port in a network error, and the advice.
	details = regexp.MustCompile(`\(such as [^)]*\)| and \d+ more|\S+->|(?s:; .*)`)
	number  = regexp.MustCompile(`^([+-]?(\d+([.,:]\d+)*(\pL{0,3}|%))+|\d{4}-\d\d-\d\d\S*)$`)
	unit    = regexp.MustCompile(`^([kKMGT]i?B|B|(byte|second|minute|hour|day|week|node|domain|name)s?)$`)
)

// makeKey returns the same key for lines that differ only in counts, durations, times,
// quotations, examples and what follows a semicolon. Names of nodes and IP addresses, also
// with a port, are no numbers.
func makeKey(text string, nodes []string) string {
	var words []string
	text = quotation.ReplaceAllString(text, "")
	text = details.ReplaceAllString(text, "")
	for _, word := range strings.Fields(text) {
		word = trimWord(word)
		if !isIPAddress(word) && !slices.Contains(nodes, word) && number.MatchString(word) {
			word = "#"
		} else if len(words) > 0 && words[len(words)-1] == "#" && unit.MatchString(word) {
			continue
		}
		words = append(words, word)
	}
	return fmt.Sprintf("%.12x", sha256.Sum256([]byte(strings.Join(words, " "))))
}
