// Command member runs the fake K3s's datastore without Kubernetes, for the power cuts of e2e/tiebreaker.
//
//	member DIR NAME IP [PEER-IP]
//
// DIR is a root directory with etcd's certificates at K3s's paths. The first member creates the CAs.
package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/muster-edge/muster/e2e/k3slab/datastore"
	"github.com/muster-edge/muster/e2e/k3slab/pki"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
)

func main() {
	if err := run(os.Args[1], os.Args[2], os.Args[3], os.Args[4:]); err != nil {
		fmt.Fprintln(os.Stderr, "member:", err)
		os.Exit(1)
	}
}

func run(folder, name, ip string, others []string) error {
	server := filepath.Join(folder, "var/lib/rancher/k3s/server")
	config := datastore.Config{
		Dir: filepath.Join(server, "db/etcd"), TLSDir: filepath.Join(server, "tls/etcd"), NodeName: name, NodeIP: ip,
	}
	if len(others) > 0 {
		config.Join = another(others[0])
	}
	for _, authority := range []string{"server-ca", "peer-ca"} {
		base := filepath.Join(config.TLSDir, authority)
		if _, err := os.Stat(base + ".key"); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := errors.Join(os.MkdirAll(config.TLSDir, 0o700), pki.CreateAuthority(base, "etcd-"+authority)); err != nil {
			return err
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	etcd, err := datastore.Start(ctx, config)
	if err != nil {
		return err
	}
	defer etcd.Close()
	return etcd.Wait(ctx)
}

// another is the address of an existing member.
type another string

// Members implements [datastore.Peers].
func (a another) Members(context.Context) ([]supervisor.Member, error) {
	return []supervisor.Member{{
		Name: "another", PeerURLs: []string{"https://" + string(a) + ":2380"}, ClientURLs: []string{"https://" + string(a) + ":2379"},
	}}, nil
}
