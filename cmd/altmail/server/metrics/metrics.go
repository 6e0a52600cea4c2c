// Package metrics defines the Prometheus metrics of a node, which are read from its parts on demand.
// Names are altmail_<part>_<thing>_<unit>; no label names an account.
package metrics

import (
	"regexp"
	"runtime"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
)

// NewGatherer returns the metrics of the process, and those that report gives to a Sink at each scrape.
func NewGatherer(report func(Sink)) prometheus.Gatherer {
	r := prometheus.NewRegistry()
	liveHeap := collectors.GoRuntimeMetricsRule{Matcher: regexp.MustCompile(`^/gc/heap/live:bytes$`)}
	r.MustRegister(collectors.NewGoCollector(collectors.WithGoCollectorRuntimeMetrics(liveHeap)))
	r.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), &collector{report})
	return r
}

type collector struct{ report func(Sink) }

// Describe sends nothing: the metrics are unchecked, made on each Collect.
func (c *collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) { c.report(Sink{ch}) }

// Sink takes the samples of one scrape.
type Sink struct{ ch chan<- prometheus.Metric }

// ReportVersion reports the release of the program.
func (out Sink) ReportVersion(release string) {
	out.gauge("altmail_build_info", "1, with the version as a label.", 1, "version", release, "go", runtime.Version())
}

// gauge and count report one sample. Labels are pairs of name and value.
func (out Sink) gauge(name, help string, v float64, labels ...string) {
	out.send(prometheus.GaugeValue, name, help, v, labels)
}

func (out Sink) count(name, help string, v uint64, labels ...string) {
	out.send(prometheus.CounterValue, name, help, float64(v), labels)
}

func (out Sink) send(t prometheus.ValueType, name, help string, v float64, labels []string) {
	var names, values []string
	for i := 0; i+1 < len(labels); i += 2 {
		names = append(names, labels[i])
		values = append(values, labels[i+1])
	}
	m, err := prometheus.NewConstMetric(prometheus.NewDesc(name, help, names, nil), t, v, values...)
	if err != nil {
		m = prometheus.NewInvalidMetric(prometheus.NewDesc(name, help, nil, nil), err)
	}
	out.ch <- m
}

// logLength returns the length of a log. first is 0 for an empty log.
func logLength(first, last uint64) uint64 {
	if first == 0 || last < first {
		return 0
	}
	return last - first + 1
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
