package datastore

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"

	"github.com/muster-edge/muster/e2e/k3slab/pki"
)

// Store is the address of a datastore that speaks etcd's API: the server's own etcd, its kine, or an external etcd.
type Store struct {
	endpoints                 []string
	caFile, certFile, keyFile string
}

// ParseExternal parses K3s's etcd endpoint syntax: comma-separated URLs. Errors never include the endpoint.
func ParseExternal(endpoint, caFile, certFile, keyFile string) (*Store, error) {
	s := &Store{caFile: caFile, certFile: certFile, keyFile: keyFile}
	for part := range strings.SplitSeq(endpoint, ",") {
		u, err := url.Parse(strings.TrimSpace(part))
		if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return nil, errors.New(
				"--datastore-endpoint: the fake K3s supports only etcd: http or https URLs, separated by commas")
		}
		s.endpoints = append(s.endpoints, u.Scheme+"://"+u.Host)
	}
	return s, nil
}

// Own returns the Store of a server's embedded etcd, whose certificates are in dir.
func Own(dir string) *Store {
	cert, key := pki.Pair(filepath.Join(dir, "client"))
	authority, _ := pki.Pair(filepath.Join(dir, "server-ca"))
	return &Store{endpoints: []string{Endpoint}, caFile: authority, certFile: cert, keyFile: key}
}

// APIServerArgs returns the kube-apiserver flags for the store.
func (s *Store) APIServerArgs() []string {
	args := []string{"--etcd-servers=" + strings.Join(s.endpoints, ",")}
	for flag, file := range map[string]string{"cafile": s.caFile, "certfile": s.certFile, "keyfile": s.keyFile} {
		if file != "" {
			args = append(args, "--etcd-"+flag+"="+file)
		}
	}
	return args
}

func (s *Store) dial() (*clientv3.Client, error) {
	config := clientv3.Config{
		Endpoints: s.endpoints, DialTimeout: dialTimeout,
		DialOptions: []grpc.DialOption{grpc.WithBlock()}, //nolint:staticcheck // the etcd client still dials this way
	}
	if s.caFile != "" || s.certFile != "" {
		tls, err := transport.TLSInfo{TrustedCAFile: s.caFile, CertFile: s.certFile, KeyFile: s.keyFile}.ClientConfig()
		if err != nil {
			return nil, fmt.Errorf("load the datastore's certificates: %w", err)
		}
		config.TLS = tls
	}
	client, err := clientv3.New(config)
	if err != nil {
		return nil, fmt.Errorf("dial the datastore: %w", err)
	}
	return client, nil
}

// RunAlone runs a single-member etcd without TLS until ctx is done, for tests that need an external datastore.
func RunAlone(ctx context.Context, dir, clientURL string) error {
	e, err := startAlone(dir, clientURL)
	if err != nil {
		return err
	}
	defer e.Close()
	select {
	case <-ctx.Done():
		return nil
	case err := <-e.Err():
		return err
	}
}

const (
	aloneName = "alone"
	alonePeer = "http://127.0.0.1:0"
)

// startAlone starts a single-member etcd without TLS.
func startAlone(dir, clientURL string) (*embed.Etcd, error) {
	client, err := url.Parse(clientURL)
	if err != nil {
		return nil, fmt.Errorf("client URL: %w", err)
	}
	peer, err := url.Parse(alonePeer)
	if err != nil {
		return nil, err
	}
	c := embed.NewConfig()
	c.Name, c.Dir = aloneName, dir
	c.ListenClientUrls, c.AdvertiseClientUrls = []url.URL{*client}, []url.URL{*client}
	c.ListenPeerUrls, c.AdvertisePeerUrls = []url.URL{*peer}, []url.URL{*peer}
	c.InitialCluster = c.Name + "=" + peer.String()
	c.LogLevel, c.LogOutputs = "warn", []string{"stderr"}
	e, err := embed.StartEtcd(c)
	if err != nil {
		return nil, fmt.Errorf("start etcd: %w", err)
	}
	return e, nil
}
