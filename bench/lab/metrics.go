package lab

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

// ReadMetric returns the value of one of the node's metrics.
func (n *Node) ReadMetric(ctx context.Context, name string) (float64, error) {
	metrics, err := n.ReadMetrics(ctx)
	if err != nil {
		return 0, err
	}
	value, ok := metrics[name]
	if !ok {
		return 0, fmt.Errorf("%s has no metric %s", n.Name, name)
	}
	return value, nil
}

// ReadMetrics returns the values of all metrics of the node. A name includes its labels.
func (n *Node) ReadMetrics(ctx context.Context) (map[string]float64, error) {
	b, err := n.readPage(ctx, "/metrics")
	if err != nil {
		return nil, err
	}
	metrics := map[string]float64{}
	for line := range strings.Lines(string(b)) {
		space := strings.LastIndexByte(line, ' ')
		if space < 0 || strings.HasPrefix(line, "#") {
			continue
		}
		metrics[line[:space]], err = strconv.ParseFloat(strings.TrimSpace(line[space:]), 64)
		if err != nil {
			return nil, fmt.Errorf("the metrics of %s: %w", n.Name, err)
		}
	}
	return metrics, nil
}
