package admin

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/muster-edge/muster/k3s"
)

// WriteCount returns the number of writes since the local API server started, excluding events, leases and Node status.
// It stays constant in an idle cluster.
func (c *Cluster) WriteCount(ctx context.Context) (writes uint64, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		return client.EachLine(ctx, "/metrics", func(line []byte) { writes += parseWriteCount(line) })
	})
	if err != nil {
		return 0, fmt.Errorf("read the API server's write count: %w", err)
	}
	return writes, nil
}

// requestMetricPrefix starts the lines of the request counter (kubernetes.io/docs/reference/instrumentation/metrics,
// stable).
var requestMetricPrefix = []byte("apiserver_request_total{")

// parseWriteCount reads a line such as
//
//	apiserver_request_total{code="201",dry_run="",group="",resource="pods",scope="resource",subresource="",verb="POST"} 7
func parseWriteCount(line []byte) uint64 {
	if !bytes.HasPrefix(line, requestMetricPrefix) {
		return 0
	}
	end := bytes.LastIndexByte(line, '}')
	if end < 0 {
		return 0
	}
	labels := bytes.Split(line[len(requestMetricPrefix):end], []byte(","))
	is := func(label string) bool {
		return slices.ContainsFunc(labels, func(l []byte) bool { return string(l) == label })
	}
	among := func(name string, values ...string) bool {
		return slices.ContainsFunc(values, func(value string) bool { return is(name + `="` + value + `"`) })
	}
	switch {
	case !among("verb", "POST", "PUT", "PATCH", "APPLY", "DELETE", "DELETECOLLECTION"),
		!among("code", "200", "201", "202"), is(`dry_run="All"`),
		among("resource", ephemeralResources...), is(`resource="nodes"`) && is(`subresource="status"`),
		// These requests store nothing.
		among("group", "authentication.k8s.io", "authorization.k8s.io"), is(`subresource="token"`):
		return 0
	}
	count, err := strconv.ParseFloat(string(bytes.TrimSpace(line[end+1:])), 64)
	if err != nil || count < 0 {
		return 0
	}
	return uint64(count)
}
