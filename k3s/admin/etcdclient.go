package admin

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/grpclog"

	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	etcdTimeout = 3 * time.Second
	// maxEtcdResponse bounds a response, in bytes.
	maxEtcdResponse = 1 << 20
)

// gRPC logs to stderr by default. Its logger is global and may only be set before first use.
func init() { grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard)) }

// etcdClient calls individual etcd members through etcd's generated gRPC clients. It is safe for concurrent use.
//
// It does not use clientv3, which retries, waits for an unreachable member until the deadline, and reconnects in the
// background. Here a call goes to one member, once, and fails as soon as that member refuses the connection.
type etcdClient struct {
	tls   *tls.Config
	local string // client URL of this machine's member

	mu   sync.Mutex
	idle map[string]*grpc.ClientConn // by client URL; nil after close
}

// etcdAPI is the services of one member.
type etcdAPI struct {
	pb.ClusterClient
	pb.MaintenanceClient
	pb.KVClient
}

func newEtcdClient(local string, config *tls.Config) *etcdClient {
	return &etcdClient{tls: config, local: local, idle: map[string]*grpc.ClientConn{}}
}

func openEtcd(root string) (*etcdClient, error) {
	cert, err := tls.LoadX509KeyPair(root+upstream.EtcdTLS+"client.crt", root+upstream.EtcdTLS+"client.key")
	if errors.Is(err, os.ErrNotExist) {
		return nil, ErrNoEtcd
	}
	if err != nil {
		return nil, fmt.Errorf("open etcd: %w", err)
	}
	ca, err := os.ReadFile(root + upstream.EtcdTLS + "server-ca.crt")
	if err != nil {
		return nil, fmt.Errorf("open etcd: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(ca) {
		return nil, errors.New("open etcd: the CA file contains no certificate")
	}
	config := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool, MinVersion: tls.VersionTLS12}
	return newEtcdClient(upstream.EtcdClientURL, config), nil
}

// close closes the idle connections. Calls in progress continue, and close theirs when they return.
func (c *etcdClient) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.idle {
		_ = conn.Close()
	}
	c.idle = nil
}

// call makes one unary call to the member at endpoint, with a deadline of etcdTimeout.
func call[Request, Response any](ctx context.Context, c *etcdClient, endpoint string,
	method func(etcdAPI, context.Context, Request, ...grpc.CallOption) (Response, error), request Request,
) (response Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, etcdTimeout)
	defer cancel()
	err = c.withMember(endpoint, func(api etcdAPI) (err error) {
		response, err = method(api, ctx, request)
		return err
	})
	return response, err
}

// withMember runs fn with exclusive use of a connection to the member at endpoint. The connection is reused only if fn
// succeeds: after a failed dial, gRPC would redial in the background and reject calls while it backs off.
func (c *etcdClient) withMember(endpoint string, fn func(etcdAPI) error) error {
	conn, err := c.acquire(endpoint)
	if err != nil {
		return err
	}
	err = fn(etcdAPI{pb.NewClusterClient(conn), pb.NewMaintenanceClient(conn), pb.NewKVClient(conn)})

	c.mu.Lock()
	defer c.mu.Unlock()
	canPool := c.idle != nil && c.idle[endpoint] == nil && len(c.idle) < maxEtcdMembers
	if err == nil && canPool {
		c.idle[endpoint] = conn
	} else {
		_ = conn.Close()
	}
	return err
}

// acquire takes the idle connection to endpoint, or returns a new one that dials on first use.
func (c *etcdClient) acquire(endpoint string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn := c.idle[endpoint]; conn != nil {
		delete(c.idle, endpoint)
		return conn, nil
	}
	u, err := url.Parse(endpoint)
	if err != nil || u.Scheme != "https" {
		return nil, fmt.Errorf("client URL %q is not an HTTPS URL", endpoint)
	}
	return grpc.NewClient("passthrough:///"+url.PathEscape(u.Host),
		grpc.WithTransportCredentials(credentials.NewTLS(c.tls)),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return upstream.Dial(ctx, "tcp", address)
		}),
		grpc.WithNoProxy(),
		grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxEtcdResponse)),
	)
}
