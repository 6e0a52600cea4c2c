package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/encoding/protojson"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// describeNextFailure says what the next failure means for a cluster.
func describeNextFailure(o member.Outlook) string {
	switch o.Nodes {
	case 1:
		return "one node: there is one copy of all mail. Add two more: altmail cluster invite"
	case 2:
		return "two nodes: if either fails, mail stops. Add a third: altmail cluster invite"
	}
	if o.Spare == 0 {
		return fmt.Sprintf("%d nodes, but too few of them work and vote: no node may fail. See altmail cluster status", o.Nodes)
	}
	text := fmt.Sprintf("%d nodes: mail stops if %d of them fail", o.Nodes, o.Spare+1)
	if len(o.CriticalSites) > 0 {
		text += ", or the site " + strings.Join(o.CriticalSites, " or ")
	}
	return text
}

// redundancyWarnings lists the ways in which a cluster has too little redundancy.
func redundancyWarnings(nodes []*adminpb.NodeStatus, outlook member.Outlook, minNodes int) []condition.Condition {
	var out []condition.Condition
	var copies []string
	if len(nodes) > 0 && len(nodes) < minNodes {
		outlook.Nodes = len(nodes)
		w := describeNextFailure(outlook)
		if len(nodes) >= 3 {
			w += fmt.Sprintf(". cluster.min_nodes is %d; add a node: altmail cluster invite", minNodes)
		}
		out = append(out, tooFewNodes.New("",
			"%s. If that is intended: altmail config set cluster.min_nodes %d", w, len(nodes)))
	}
	for _, n := range nodes {
		if n.Complete {
			copies = append(copies, n.Name)
		}
	}
	if len(nodes) > 1 && len(copies) == 1 {
		out = append(out, singleCopy.New("",
			"%s has the only complete copy of all mail that can be reached; "+
				"start the other nodes, and take a backup: altmail backup pull", copies[0]))
	}
	return out
}

// serveStatus answers GET /status for monitoring, which cannot open the socket.
func (s *Server) serveStatus(w http.ResponseWriter, r *http.Request) {
	st, err := s.ClusterStatus(r.Context(), nil)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	b, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(st)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	if !st.Healthy || len(st.Warnings) > 0 {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	if _, err := w.Write(b); err != nil {
		s.c.Log.Debug("could not send the status", "err", err)
	}
}

// serveMetrics adds the cluster's status to the node's own metrics. Gathering it asks
// the other nodes, which takes a few seconds if one is silent.
func (s *Server) serveMetrics() prometheus.Gatherer {
	r := prometheus.NewRegistry()
	r.MustRegister(conditionCollector(func() []*adminpb.Condition {
		st, err := s.ClusterStatus(context.Background(), nil)
		if err != nil {
			s.c.Log.Warn("could not determine the cluster status", "err", err)
			return []*adminpb.Condition{convertCondition(condition.Unreadable.New("members", "%v", err))}
		}
		return st.Conditions
	}))
	return prometheus.Gatherers{s.c.Metrics, r}
}

var (
	problemsMetric = prometheus.NewDesc("altmail_cluster_problems",
		"Problems and warnings that altmail cluster status reports.", nil, nil)
	// The subject is no label, because it may name a customer.
	conditionsMetric = prometheus.NewDesc("altmail_cluster_conditions",
		"Conditions that altmail cluster status reports. The node is empty for those of the whole cluster.",
		[]string{"code", "severity", "node"}, nil)
)

// conditionCollector turns the conditions that it returns into metrics. It is called once per scrape.
type conditionCollector func() []*adminpb.Condition

// Describe implements prometheus.Collector.
func (conditionCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- problemsMetric
	ch <- conditionsMetric
}

// Collect implements prometheus.Collector.
func (list conditionCollector) Collect(ch chan<- prometheus.Metric) {
	var problems float64
	counts := map[[3]string]float64{}
	for _, c := range list() {
		counts[[3]string{c.Code, c.Severity, c.Node}]++
		if c.Severity != string(condition.Note) {
			problems++
		}
	}
	ch <- prometheus.MustNewConstMetric(problemsMetric, prometheus.GaugeValue, problems)
	for labels, count := range counts {
		m, err := prometheus.NewConstMetric(conditionsMetric, prometheus.GaugeValue, count, labels[:]...)
		if err != nil {
			m = prometheus.NewInvalidMetric(conditionsMetric, err)
		}
		ch <- m
	}
}

// explainOutage rewrites an error that is due to a lost majority, so that it names
// the missing nodes. It returns other errors unchanged.
func (s *Server) explainOutage(ctx context.Context, procedure string, err error) error {
	if !errors.Is(err, cluster.ErrUnavailable) {
		return err
	}
	nodes, rerr := s.c.Members.Store.Nodes()
	if rerr != nil {
		return errors.Join(err, rerr)
	}
	if len(nodes) < 2 {
		return err // no other node can be missing
	}
	v, rerr := readClusterView(ctx, s.c.Members)
	if rerr != nil {
		return errors.Join(err, rerr)
	}
	missing := v.listMissing()
	if v.reachesMajority() || len(missing) == 0 {
		return err
	}
	text := fmt.Sprintf("too few nodes answer (missing: %s)", strings.Join(missing, ", "))
	if rules[procedure].verb != "" {
		text += "; the change is not confirmed, but may take effect when they return"
	}
	if _, advice, ok := strings.Cut(err.Error(), "; "); ok {
		text += "; " + advice
	}
	return connect.NewError(connect.CodeUnavailable, errors.New(text+". See altmail cluster status"))
}
