package site

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
)

// serverManifest returns a Deployment of the test server, and a Service of the same name on port 8080 and nodePort.
// The replicas prefer different nodes. They have no PodDisruptionBudget or preStop hook, and exit at once on SIGTERM.
func serverManifest(name string, replicas, nodePort int) string {
	return fmt.Sprintf(`---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  replicas: %[2]d
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: %[1]s}}}
      containers:
      - name: server
        image: muster.test/pod:1
        args: [serve]
        env: [{name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec: {type: NodePort, selector: {app: %[1]s}, ports: [{port: 8080, nodePort: %[3]d}]}
`, name, replicas, nodePort)
}

// replica is the subset of a Pod that the workload tests read.
type replica struct {
	Name, Node, IP string
	// Ready is false for a pod that is terminating.
	Ready bool
}

// replicas returns the pods that a label selector matches.
func (s *testSite) replicas(namespace, selector string) (all []replica, err error) {
	pods, err := s.pods(namespace, selector)
	for _, pod := range pods {
		all = append(all, replica{Name: pod.Name, Node: pod.Spec.NodeName, IP: pod.Status.PodIP, Ready: isPodReady(pod)})
	}
	return all, err
}

// waitReplicas waits until a label selector matches exactly count pods, all of them ready, and returns them.
func (s *testSite) waitReplicas(namespace, selector string, count int) (pods []replica) {
	s.t.Helper()
	s.eventually(readyTimeout, fmt.Sprintf("%d pods with %s are ready", count, selector), func() (err error) {
		if pods, err = s.replicas(namespace, selector); err != nil {
			return err
		}
		if len(pods) != count || slices.ContainsFunc(pods, func(p replica) bool { return !p.Ready }) {
			return fmt.Errorf("pods: %+v", pods)
		}
		return nil
	})
	return pods
}

const (
	// requestTimeout is how long a requestProbe waits for a response.
	requestTimeout = time.Second
	// requestPause is the pause between a requestProbe's requests.
	requestPause = 100 * time.Millisecond
)

// requestProbe sends HTTP requests one after another, each on a new connection and without retries.
type requestProbe struct {
	mu       sync.Mutex
	requests int
	failures []failedRequest
	// streak counts the successful requests since the last failure.
	streak int
	// lastSuccess is when the latest successful request began. outage is the longest time from one to the next, with a
	// failure in between.
	lastSuccess time.Time
	outage      time.Duration
}

// failedRequest is a request that failed, timed out or got a status other than 200.
type failedRequest struct {
	Start time.Time
	Err   error
}

// probeFromLAN requests a path from a client on the site's LAN, until ctx is done.
func (s *testSite) probeFromLAN(ctx context.Context, host string, port int, path string) *requestProbe {
	s.t.Helper()
	netNS, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	return s.startProbe(ctx, netNS, "http://"+net.JoinHostPort(host, strconv.Itoa(port))+path)
}

// newProbeClient returns a client that makes a new connection from a network namespace for each request.
func newProbeClient(netNS string) *http.Client {
	dial := dialFrom(netNS)
	return &http.Client{Timeout: requestTimeout, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout) // a dial outlives its request
			defer cancel()
			return dial(ctx, network, address)
		},
	}}
}

// startProbe requests a URL from a network namespace, until ctx is done.
func (s *testSite) startProbe(ctx context.Context, netNS, url string) *requestProbe {
	client := newProbeClient(netNS)
	p := &requestProbe{}
	var done sync.WaitGroup
	s.t.Cleanup(done.Wait)
	done.Go(func() {
		for {
			start := time.Now()
			err := requestOK(ctx, client, url)
			select {
			case <-ctx.Done():
				return
			default:
			}
			p.record(start, err)
			time.Sleep(requestPause)
		}
	})
	return p
}

func requestOK(ctx context.Context, client *http.Client, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, body)
	}
	return err
}

func (p *requestProbe) record(start time.Time, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests++
	if err != nil {
		p.failures, p.streak = append(p.failures, failedRequest{start, err}), 0
		return
	}
	if p.streak == 0 && !p.lastSuccess.IsZero() {
		p.outage = max(p.outage, start.Sub(p.lastSuccess))
	}
	p.streak++
	p.lastSuccess = start
}

// longestOutage returns the longest outage that has ended. It ignores failures before the first success.
func (p *requestProbe) longestOutage() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.outage
}

// results returns the number of requests so far, and the ones that failed.
func (p *requestProbe) results() (requests int, failures []failedRequest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.requests, slices.Clone(p.failures)
}

// checkStreak checks that the latest count requests succeeded.
func (p *requestProbe) checkStreak(count int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.streak >= count:
		return nil
	case len(p.failures) > 0:
		return fmt.Errorf("%d requests succeeded after: %w", p.streak, p.failures[len(p.failures)-1].Err)
	default:
		return fmt.Errorf("only %d requests so far", p.requests)
	}
}
