package site

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lib/pq"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/lab"
)

const (
	insertInterval = 250 * time.Millisecond
	// serviceTimeout is when a client gives up on a connection through the Service, which may lead to a lost node.
	serviceTimeout = 2 * time.Second
	// instanceTimeout is long, so that even a late acknowledgement by a former primary is seen.
	instanceTimeout = time.Minute

	// insertRow returns the timeline, which each promotion increments. It is the start of a WAL file's name.
	insertRow = `INSERT INTO sales VALUES (%d) RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8)`
)

// route is a way from a node to the database: through its Service, or directly to the instance on that node.
type route struct {
	node     string
	isDirect bool
}

// commit is an acknowledged row.
type commit struct {
	route
	row      int64
	timeline string
	at       time.Time
}

// postgresClient inserts numbered rows on every route.
type postgresClient struct {
	s                 *testSite
	service, password string
	lastRow           atomic.Int64

	mu        sync.Mutex
	nodes     map[string]lab.NodeStatus
	instances map[string]string // the last known pod address, by hostname
	commits   []commit
	errs      map[route]error // of the latest attempt
}

// startPostgresClient creates a table, and writes to it until the test ends.
func (s *testSite) startPostgresClient() *postgresClient {
	s.t.Helper()
	var service corev1.Service
	var secret corev1.Secret
	require.NoError(s.t, s.kubeGet("/api/v1/namespaces/shop/services/db-rw", &service))
	require.NoError(s.t, s.kubeGet("/api/v1/namespaces/shop/secrets/db-app", &secret))
	c := &postgresClient{
		s: s, service: service.Spec.ClusterIP, password: string(secret.Data["password"]),
		nodes: s.rows(), instances: map[string]string{}, errs: map[route]error{},
	}
	c.query("CREATE TABLE IF NOT EXISTS sales (id bigint PRIMARY KEY)")

	ctx := s.t.Context()
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	running.Go(func() { c.followNodes(ctx) })
	running.Go(func() { c.followInstances(ctx) })
	for _, name := range s.names() {
		running.Go(func() { c.write(ctx, route{node: name}) })
		running.Go(func() { c.write(ctx, route{node: name, isDirect: true}) })
	}
	return c
}

// followNodes tracks the nodes' network namespaces, which change with each boot.
func (c *postgresClient) followNodes(ctx context.Context) {
	for process.Sleep(ctx, 3*time.Second) == nil {
		nodes, _ := c.s.Status(ctx) // the next attempt may succeed
		c.mu.Lock()
		for _, node := range nodes {
			c.nodes[node.Name] = node
		}
		c.mu.Unlock()
	}
}

// followInstances tracks the addresses of the database's pods.
func (c *postgresClient) followInstances(ctx context.Context) {
	for process.Sleep(ctx, 3*time.Second) == nil {
		pods, _ := c.s.pods("shop", instanceSelector) // Kubernetes is unavailable during some faults
		c.mu.Lock()
		for _, pod := range pods {
			c.instances[pod.Spec.NodeName] = pod.Status.PodIP
		}
		c.mu.Unlock()
	}
}

func (c *postgresClient) write(ctx context.Context, r route) {
	timeout := serviceTimeout
	if r.isDirect {
		timeout = instanceTimeout
	}
	db := c.open(ctx, r, timeout)
	defer db.Close()
	for process.Sleep(ctx, insertInterval) == nil {
		done := commit{route: r, row: c.lastRow.Add(1)}
		// PostgreSQL acknowledges a commit that is cancelled while it waits for a replica, so only the connection ends.
		err := db.QueryRowContext(context.WithoutCancel(ctx), fmt.Sprintf(insertRow, done.row)).Scan(&done.timeline)
		c.mu.Lock()
		done.at = time.Now()
		if c.errs[r] = err; err == nil {
			c.commits = append(c.commits, done)
		}
		c.mu.Unlock()
	}
}

// open returns a database whose connections fail if a request takes longer than timeout, or ctx is done.
func (c *postgresClient) open(ctx context.Context, r route, timeout time.Duration) *sql.DB {
	connector, err := pq.NewConnector("host=db user=app dbname=app sslmode=disable password=" + c.password)
	if err != nil {
		panic(err) // the operator's passwords are alphanumeric
	}
	connector.Dialer(dialerFunc(func() (net.Conn, error) {
		c.mu.Lock()
		node, host := c.nodes[r.node], c.service
		if r.isDirect {
			host = c.instances[node.Hostname]
		}
		c.mu.Unlock()
		if node.NetNS == "" || host == "" {
			return nil, fmt.Errorf("%s is off, or has no instance", r.node)
		}
		dialCtx, cancel := context.WithTimeout(ctx, serviceTimeout)
		defer cancel()
		conn, err := dialFrom(node.NetNS)(dialCtx, "tcp", net.JoinHostPort(host, "5432"))
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		return timeoutConn{conn, timeout}, nil
	}))
	return sql.OpenDB(connector)
}

// dialerFunc is a [pq.Dialer] that chooses its own address and timeout.
type dialerFunc func() (net.Conn, error)

func (f dialerFunc) Dial(_, _ string) (net.Conn, error)                         { return f() }
func (f dialerFunc) DialTimeout(_, _ string, _ time.Duration) (net.Conn, error) { return f() }

// timeoutConn fails if the response to a write takes too long.
type timeoutConn struct {
	net.Conn
	timeout time.Duration
}

func (c timeoutConn) Write(b []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// query runs a statement through the Service until it succeeds, and returns the numbers that it selects.
func (c *postgresClient) query(statement string) (numbers []int64) {
	c.s.t.Helper()
	ctx := c.s.t.Context()
	c.s.eventually(shortTimeout, statement, func() error {
		master, err := c.s.APIServerNode(ctx)
		if err != nil {
			return err
		}
		db := c.open(ctx, route{node: master.Name}, shortTimeout)
		defer db.Close()
		rows, err := db.QueryContext(ctx, statement)
		if err != nil {
			return err
		}
		defer rows.Close()
		for numbers = nil; rows.Next(); {
			numbers = append(numbers, 0)
			require.NoError(c.s.t, rows.Scan(&numbers[len(numbers)-1]))
		}
		return rows.Err()
	})
	return numbers
}

// snapshot returns the commits so far, and the latest errors.
func (c *postgresClient) snapshot() ([]commit, map[route]error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.commits), maps.Clone(c.errs)
}

// waitWriting waits until each of the nodes has committed some more rows through the Service, and one of them
// directly.
func (c *postgresClient) waitWriting(nodes ...string) {
	c.s.t.Helper()
	const wanted = 8
	before, _ := c.snapshot()
	c.s.eventually(readyTimeout, "rows are committed", func() error {
		commits, errs := c.snapshot()
		counts := map[route]int{}
		for _, done := range commits[len(before):] {
			counts[done.route]++
		}
		for _, name := range nodes {
			if r := (route{node: name}); counts[r] < wanted {
				return fmt.Errorf("%s has committed %d (last error: %w)", name, counts[r], errs[r])
			}
		}
		if !slices.ContainsFunc(nodes, func(name string) bool { return counts[route{name, true}] > 0 }) {
			return fmt.Errorf("no instance has committed on a direct connection: %v", errs)
		}
		return nil
	})
}

// longestPause returns the longest time since start in which none of the nodes committed a row through the Service.
func (c *postgresClient) longestPause(start time.Time, nodes ...string) (longest time.Duration) {
	commits, _ := c.snapshot()
	for _, done := range commits {
		if !done.isDirect && slices.Contains(nodes, done.node) && done.at.After(start) {
			longest, start = max(longest, done.at.Sub(start)), done.at
		}
	}
	return longest.Round(100 * time.Millisecond)
}

// requireConsistent verifies that the primary has every acknowledged row, and that no primary acknowledged one after
// its successor had.
func (c *postgresClient) requireConsistent() {
	t := c.s.t
	t.Helper()
	commits, _ := c.snapshot()
	stored := c.query("SELECT id FROM sales ORDER BY id")
	for i, done := range commits {
		_, isStored := slices.BinarySearch(stored, done.row)
		require.True(t, isStored, "an acknowledged row is lost: %+v", done)
		require.GreaterOrEqual(t, done.timeline, commits[max(0, i-1)].timeline, "two primaries: %+v", done)
	}
	t.Logf("all %d acknowledged rows are stored, up to timeline %s", len(commits), commits[len(commits)-1].timeline)
}
